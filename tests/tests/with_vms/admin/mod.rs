//! End-to-end tests of pool administration.

mod certificates;
mod labels;
mod naming;
mod operations;
mod refusals;
mod selectors;
mod status;
