//! Evaluates GRUB's `test` and `[` conditions. `-a` binds more tightly than `-o`, and adjacent terms are implicitly
//! joined by `-a`.

/// A file predicate in a GRUB condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileTest {
    Exists,
    IsFile,
    IsDirectory,
    /// The path exists and is not an empty file (`-s`).
    HasContent,
}

/// Maximum nesting depth of parentheses.
const DEPTH_MAX: u32 = 16;

/// Evaluates a condition, calling `ask` for each file test.
///
/// # Errors
/// Propagates errors from `ask`.
pub fn evaluate<E>(
    arguments: &[String],
    ask: impl FnMut(FileTest, &str) -> Result<bool, E>,
) -> Result<bool, E> {
    Condition { rest: arguments, ask, depth: 0 }.any()
}

struct Condition<'a, F> {
    rest: &'a [String],
    ask: F,
    depth: u32,
}

impl<E, F: FnMut(FileTest, &str) -> Result<bool, E>> Condition<'_, F> {
    /// Evaluates the terms of a GRUB `test` expression up to a closing parenthesis or the end. Comparisons are matched
    /// before operators: if an unset variable turns `-a $name = x` into `-a = x`, then `-a` is an operand.
    fn any(&mut self) -> Result<bool, E> {
        let (mut any, mut all, mut is_negated) = (false, true, false);
        while let Some(first) = self.rest.first() {
            let (len, value) = match self.comparison()? {
                Some(found) => found,
                None => match first.as_str() {
                    ")" => break,
                    "(" if self.depth < DEPTH_MAX => {
                        self.rest = &self.rest[1..];
                        self.depth += 1;
                        let value = self.any()?;
                        self.depth -= 1;
                        (usize::from(!self.rest.is_empty()), value)
                    }
                    word => {
                        match word {
                            "-o" => (any, all) = (any | all, true),
                            "-a" => {}
                            "!" => is_negated = !is_negated,
                            word => {
                                all &= word.is_empty() == is_negated;
                                is_negated = false;
                            }
                        }
                        self.rest = &self.rest[1..];
                        continue;
                    }
                },
            };
            self.rest = &self.rest[len..];
            all &= value != is_negated;
            is_negated = false;
        }
        Ok(any | all)
    }

    /// Evaluates a comparison or unary test at the current position. Returns its length in words and its value.
    fn comparison(&mut self) -> Result<Option<(usize, bool)>, E> {
        if let [left, operator, right, ..] = self.rest
            && let Some(value) = compare(left, operator, right)
        {
            return Ok(Some((3, value)));
        }
        if let [operator, operand, ..] = self.rest
            && let Some(value) = self.unary(operator, operand)?
        {
            return Ok(Some((2, value)));
        }
        Ok(None)
    }

    fn unary(&mut self, operator: &str, operand: &str) -> Result<Option<bool>, E> {
        let test = match operator {
            "-n" => return Ok(Some(!operand.is_empty())),
            "-z" => return Ok(Some(operand.is_empty())),
            "-e" => FileTest::Exists,
            "-f" => FileTest::IsFile,
            "-d" => FileTest::IsDirectory,
            "-s" => FileTest::HasContent,
            _ => return Ok(None),
        };
        (self.ask)(test, operand).map(Some)
    }
}

/// Evaluates a binary comparison, or returns `None` if `operator` is not a comparison operator.
fn compare(left: &str, operator: &str, right: &str) -> Option<bool> {
    let numbers = || (number(left), number(right));
    // `-pgt` and `-plt` compare the numbers that follow the common non-numeric prefix.
    let behind_prefix = || {
        let same = left.bytes().zip(right.bytes()).take_while(|(a, b)| a == b && !a.is_ascii_digit()).count();
        (number(left.get(same..).unwrap_or_default()), number(right.get(same..).unwrap_or_default()))
    };
    Some(match operator {
        "=" | "==" => left == right,
        "!=" => left != right,
        "<" => left < right,
        "<=" => left <= right,
        ">" => left > right,
        ">=" => left >= right,
        "-eq" => numbers().0 == numbers().1,
        "-ne" => numbers().0 != numbers().1,
        "-lt" => numbers().0 < numbers().1,
        "-le" => numbers().0 <= numbers().1,
        "-gt" => numbers().0 > numbers().1,
        "-ge" => numbers().0 >= numbers().1,
        "-pgt" => behind_prefix().0 > behind_prefix().1,
        "-plt" => behind_prefix().0 < behind_prefix().1,
        // Treat the file time comparisons `-nt` and `-ot` (with an optional bias in seconds) as false. No Linux boot
        // menu depends on them.
        operator if operator.starts_with("-nt") || operator.starts_with("-ot") => false,
        _ => return None,
    })
}

/// Parses the leading integer of `text` in any C notation, or returns 0 if there is none.
pub fn number(text: &str) -> i64 {
    let text = text.trim_start();
    let (sign, digits) = text.strip_prefix('-').map_or((1, text), |digits| (-1, digits));
    unsigned(digits).map_or(0, |number| sign * i64::try_from(number).unwrap_or(i64::MAX))
}

/// Parses the leading unsigned integer of `text` in any C notation. Returns `None` if it is missing or overflows.
pub fn unsigned(text: &str) -> Option<u64> {
    let text = text.trim_start();
    let hex = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"));
    let (radix, digits) = match (hex, text.as_bytes()) {
        (Some(digits), _) => (16, digits),
        // A leading zero means octal only if an octal digit follows, so `08` is decimal 8.
        (None, [b'0', b'0'..=b'7', ..]) => (8, text),
        (None, _) => (10, text),
    };
    let len = digits.find(|letter: char| !letter.is_digit(radix)).unwrap_or(digits.len());
    u64::from_str_radix(&digits[..len], radix).ok()
}
