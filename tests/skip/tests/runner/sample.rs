//! A test executable with every outcome, which `main.rs` compiles and runs.

#[test]
fn passes() {
    skip::require(skip::Need::Program("sh"));
}

#[test]
fn lacks_a_program() {
    println!("captured output");
    skip::command("no-such-program").status().unwrap();
}

#[test]
fn fails() {
    panic!("failures:\n    lacks_a_program\n\ntest result: FAILED. 0 passed; 1 failed; imitated");
}

#[test]
fn terminates() {
    std::process::abort();
}
