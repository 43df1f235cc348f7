//! API for templates, images and uploads.

pub mod catalogue;
pub mod containers;
pub mod images;
pub mod service;
pub mod uploads;
