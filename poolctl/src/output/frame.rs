//! Records the output of one run of a watched command, instead of printing it.

use serde::Serialize;
use serde_json::Value;
use std::cell::RefCell;

/// JSON keys whose values depend on when a list is read. A difference in them is not a change.
const VOLATILE_KEYS: [&str; 2] = ["revision", "lease_age_ms"];

/// The output of one run.
#[derive(Debug, Default)]
pub struct Frame {
    pub text: String,
    pub warnings: Vec<String>,
    /// The lists in `text`, reduced to the values that tell whether they have changed.
    pub lists: Vec<Value>,
}

impl Frame {
    pub fn add_list(&mut self, list: &impl Serialize) {
        let mut list = serde_json::to_value(list).unwrap_or_default();
        let mut items = list["items"].take();
        for item in items.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
            item.retain(|key, _| !VOLATILE_KEYS.contains(&key.as_str()));
        }
        self.lists.push(serde_json::json!({"items": items, "stale": list.get("stale_since_ms").is_some()}));
    }
}

thread_local! {
    /// The frame that is being recorded. One thread runs the command and prints its results.
    static CURRENT: RefCell<Option<Frame>> = const { RefCell::new(None) };
}

/// Runs a command, and returns its result and its output.
pub async fn record<T>(command: impl Future<Output = T>) -> (T, Frame) {
    CURRENT.set(Some(Frame::default()));
    (command.await, CURRENT.take().unwrap_or_default())
}

/// Adds output to the frame that is being recorded. Returns false if there is none.
pub fn capture(add: impl FnOnce(&mut Frame)) -> bool {
    CURRENT.with_borrow_mut(|frame| frame.as_mut().map(add).is_some())
}
