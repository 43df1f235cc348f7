//! The agent, which is process 1 of a container's VM.

fn main() {}
