//! The `poolctl volume explain` command: explains why a volume is not healthy.

use crate::{cells::timestamp, output::Object};
use proto::v1;

/// Formats a volume's explanation as human-readable lines.
pub fn text(answer: &v1::VolumeExplanation) -> String {
    let mut text = format!("volume {} is {}\n", answer.volume, answer.health);
    text.extend(answer.reasons.iter().map(|reason| format!("  {reason}\n")));
    if !answer.next.is_empty() {
        let when =
            if answer.next_ms == 0 { String::new() } else { format!(" ({})", timestamp(answer.next_ms)) };
        text += &format!("next: {}{when}\n", answer.next);
    }
    text.extend(answer.remedies.iter().map(|remedy| format!("you can: {remedy}\n")));
    text
}

impl Object for v1::VolumeExplanation {
    const KIND: &'static str = "VolumeExplanation";
    const COLUMNS: &'static [&'static str] = &["VOLUME", "HEALTH", "REASONS", "NEXT"];
    const WIDE: &'static [&'static str] = &["REMEDIES"];

    fn name(&self) -> String {
        self.volume.clone()
    }

    fn cells(&self) -> Vec<String> {
        let (reasons, remedies) = (self.reasons.join("; "), self.remedies.join("; "));
        vec![self.volume.clone(), self.health.clone(), reasons, self.next.clone(), remedies]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_get_sentences() {
        let mut answer = v1::VolumeExplanation {
            volume: "data".into(),
            health: "degraded".into(),
            reasons: vec!["its replica on h4 is missing: the host is down".into()],
            next: "a new replica begins on h5".into(),
            next_ms: 1_795_512_600_000,
            remedies: vec!["start host h4 again".into()],
            revision: 2,
        };
        let reason = "volume data is degraded\n  its replica on h4 is missing: the host is down\n";
        let next = "next: a new replica begins on h5 (2026-11-24T09:30:00Z)\nyou can: start host h4 again\n";
        assert_eq!(text(&answer), format!("{reason}{next}"));
        answer =
            v1::VolumeExplanation { volume: "data".into(), health: "healthy".into(), ..Default::default() };
        assert_eq!(text(&answer), "volume data is healthy\n");
    }
}
