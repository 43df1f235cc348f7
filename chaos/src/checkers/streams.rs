//! Orders the console output of a VM's instances by epoch.

use std::collections::BTreeMap;

use crate::observation::{CopyId, GuestLine, Observation, Seen};

/// A console line, with the time and the VM instance at which it was observed.
#[derive(Debug, Clone)]
pub(super) struct Line<'a> {
    pub(super) at_ms: u64,
    pub(super) copy: &'a CopyId,
    offset: u64,
    pub(super) line: &'a GuestLine,
}

/// Returns, for each VM, the lines that each of its instances printed itself, with the instances in epoch order.
///
/// A migration may carry the console buffer along. A prefix that matches an earlier instance's lines and offsets is
/// attributed to that earlier instance.
pub(super) fn by_vm(observations: &[Observation]) -> BTreeMap<u64, Vec<Vec<Line<'_>>>> {
    let mut vms: BTreeMap<u64, Vec<Vec<Line<'_>>>> = BTreeMap::new();
    for observation in observations {
        let Seen::Guest { copy, offset, line } = &observation.seen else { continue };
        let line = Line { at_ms: observation.at_ms, copy, offset: *offset, line };
        let copies = vms.entry(copy.vm).or_default();
        match copies.iter_mut().find(|lines| lines[0].copy == copy) {
            Some(lines) => lines.push(line),
            None => copies.push(vec![line]),
        }
    }
    for copies in vms.values_mut() {
        copies.sort_by_key(|lines| (lines[0].copy.epoch, lines[0].at_ms));
        for index in (1..copies.len()).rev() {
            let (earlier, rest) = copies.split_at_mut(index);
            for lines in earlier {
                let inherited = common_start(lines, &rest[0]);
                rest[0].drain(..inherited);
            }
        }
        copies.retain(|lines| !lines.is_empty());
    }
    vms
}

/// Returns the number of lines at the start of `later` that `earlier` has at the same offsets.
fn common_start(earlier: &[Line<'_>], later: &[Line<'_>]) -> usize {
    let Some(first) = later.first() else { return 0 };
    let pairs = earlier.iter().skip_while(|line| line.offset < first.offset).zip(later);
    pairs.take_while(|(a, b)| a.offset == b.offset && a.line == b.line).count()
}

#[cfg(test)]
mod tests {
    use super::super::examples::{acked, copy, guest};
    use super::*;

    #[test]
    fn lines_belong_to_their_first_instance_even_if_the_next_has_only_the_last_ones() {
        let printed = [(1, 1..4), (2, 3..6), (3, 2..7)].map(|(epoch, offsets)| {
            Vec::from_iter(offsets.map(|offset| guest(epoch, &copy(epoch, "h1"), offset, acked(offset))))
        });
        let observations = printed.concat();
        let lines = by_vm(&observations).into_values().flatten().flatten();
        let owners = Vec::from_iter(lines.map(|line| (line.copy.epoch, line.offset)));
        assert_eq!(owners, [(1, 1), (1, 2), (1, 3), (2, 4), (2, 5), (3, 6)]);
    }
}
