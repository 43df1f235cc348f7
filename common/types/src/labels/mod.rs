//! Labels of VMs, volumes and templates, and the selectors that match them. The syntax is that of Kubernetes.

mod selector;
mod syntax;

pub use selector::{Selector, format_pairs, parse_pairs};
pub use syntax::{
    DESCRIPTION_BYTES_MAX, LABELS_MAX, LabelError, Labels, WORD_BYTES_MAX, check_description, check_key,
    check_label, check_labels,
};
