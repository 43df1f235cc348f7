//! Tests of placement.

mod affinity;
mod clusters;
mod huge_pages;
mod start_order;
mod zones;
