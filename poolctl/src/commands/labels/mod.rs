//! Labels, descriptions and protection of VMs, volumes and templates, and the selection of objects by label.

mod change;
mod select;

pub use change::{Change, LabelArguments, NewMetadata, SetMetadata, label};
pub use select::{LabelFilter, VmSelection, confirm_deletion};

use proto::labels::{Labels, format_pairs};

/// The kinds of objects that have metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Labeled {
    Vm,
    Volume,
    Template,
}

impl Labeled {
    fn noun(self) -> &'static str {
        match self {
            Self::Vm => "vm",
            Self::Volume => "volume",
            Self::Template => "template",
        }
    }
}

/// Appends the cells for the columns LABELS, PROTECTED and DESCRIPTION to a table row.
pub fn with_cells(
    mut row: Vec<String>,
    (labels, protected, description): (&Labels, bool, &str),
) -> Vec<String> {
    let protected = if protected { "yes" } else { "no" }.to_owned();
    row.extend([format_pairs(labels), protected, description.replace(char::is_control, " ")]);
    row
}
