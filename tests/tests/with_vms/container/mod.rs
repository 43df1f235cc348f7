//! Tests of containers, on a real kernel under emulation.

mod commands;
mod daily;
mod folders;
mod streams;
