//! Tests of containers, on a real kernel under emulation.

mod streams;
