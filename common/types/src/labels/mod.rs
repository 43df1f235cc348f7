//! Labels of VMs, volumes and templates, and the selectors that match them. The syntax is that of Kubernetes.

mod selector;
mod syntax;

pub use selector::{Selector, format_pairs, parse_pairs};
pub use syntax::{
    DESCRIPTION_BYTES_MAX, LABELS_MAX, LabelError, Labels, WORD_BYTES_MAX, check_description, check_key,
    check_label, check_labels,
};

/// The label of a volume that backs a Kubernetes claim. Its value is the volume's name.
pub const CLAIM_LABEL: &str = "csi.poold/volume";

/// Returns whether a volume backs a Kubernetes claim, or is being prepared for one. A clone has its origin's label.
#[must_use]
pub fn is_claim(name: &str, labels: &Labels) -> bool {
    labels.get(CLAIM_LABEL).is_some_and(|value| value == name || is_claim_name(name))
}

/// Returns whether a volume has a name like those that the Kubernetes driver generates.
#[must_use]
pub fn is_claim_name(name: &str) -> bool {
    name.strip_prefix("csi-")
        .is_some_and(|id| id.len() == 16 && id.bytes().all(|it| it.is_ascii_alphanumeric()))
}

/// The label that lets all limited roles use a template, if its value is `true`.
pub const SHARED_LABEL: &str = "poold/shared";
