//! Runs scenarios in sequence. A scenario that fails or can't run doesn't stop the rest.

use anyhow::Result;
use std::fmt;

use crate::report::Verdict;

/// The outcomes of the scenarios, in the order in which they ran.
#[derive(Debug, Default)]
pub struct Series(Vec<(String, Ended)>);

#[derive(Debug)]
enum Ended {
    Judged(Verdict),
    /// The scenario couldn't be run, so it has no verdict.
    Broken(String),
    /// The scenario was skipped because this machine doesn't support it.
    LeftOut(String),
}

impl Series {
    /// Runs one scenario, unless `lacks` gives a reason to skip it.
    pub fn run(&mut self, name: &str, lacks: Option<String>, run: impl FnOnce() -> Result<Verdict>) {
        let ended = match lacks {
            Some(what) => Ended::LeftOut(what),
            None => run().map_or_else(|error| Ended::Broken(format!("{error:#}")), Ended::Judged),
        };
        self.0.push((name.to_owned(), ended));
    }

    /// Returns the exit code of the worst verdict, or 1 if the only problem is a scenario that couldn't be run.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        let judged = self.0.iter().filter_map(|(_, ended)| match ended {
            Ended::Judged(verdict) => Some(*verdict),
            Ended::Broken(_) | Ended::LeftOut(_) => None,
        });
        let is_broken = self.0.iter().any(|(_, ended)| matches!(ended, Ended::Broken(_)));
        match judged.min().unwrap_or(Verdict::Ok) {
            Verdict::Ok => u8::from(is_broken),
            worst => worst.exit_code(),
        }
    }
}

impl fmt::Display for Series {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, ended) in &self.0 {
            match ended {
                Ended::Judged(verdict) => writeln!(f, "{name:<28} {verdict:?}")?,
                Ended::Broken(cause) => writeln!(f, "{name:<28} COULD NOT BE RUN: {cause}")?,
                Ended::LeftOut(what) => writeln!(f, "{name:<28} left out: {what}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests_of_series {
    use super::*;
    use anyhow::bail;

    #[test]
    fn one_that_breaks_keeps_none_of_the_others() {
        let mut series = Series::default();
        let mut ran = 0;
        series.run("a", None, || bail!("no pool"));
        assert_eq!(series.exit_code(), 1);
        series.run("b", Some("no disks".to_owned()), || unreachable!("it is left out"));
        series.run("c", None, || {
            ran += 1;
            Ok(Verdict::Ok)
        });
        assert_eq!((ran, series.exit_code()), (1, 1));
        series.run("d", None, || Ok(Verdict::Liveness));
        assert_eq!(series.exit_code(), Verdict::Liveness.exit_code());
        let text = series.to_string();
        for part in ["COULD NOT BE RUN: no pool", "left out: no disks", "Liveness"] {
            assert!(text.contains(part), "{text}");
        }
    }
}
