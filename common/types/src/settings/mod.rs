//! The rules of settings: key, range, and when a change takes effect.
//!
//! The pool state enforces the table. `poolctl` and the web console read it to check input and to predict effects.
//! Rules that relate several settings, or a setting and the state, belong to the pool state.

mod rule;
mod table;

pub use rule::{Range, Rule, TakesEffect};
pub use table::{GroupSetting, NetworkSetting, PoolSetting, VmSetting, VolumeSetting};
