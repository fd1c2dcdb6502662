//! Writes floating-point numbers as Java does.

use crate::encode::{json, text};
use crate::values::data_type::number::{self, Decimal};

/// Writes a `double`. NaN and infinities become strings, because JSON numbers cannot represent
/// them.
pub(super) fn float(out: &mut Vec<u8>, text: &[u8]) -> Option<()> {
    if number::is_non_finite(text) {
        json::string(out, text);
        return Some(());
    }
    java(out, Decimal::parse(text)?);
    Some(())
}

/// Writes the `double` nearest to a decimal string.
pub(super) fn double_of(out: &mut Vec<u8>, text: &[u8]) -> Option<()> {
    let number = number::float(text)?;
    if number.is_infinite() {
        json::string(out, if number > 0.0 { b"Infinity" } else { b"-Infinity" });
        return Some(());
    }
    let mut buffer = zmij::Buffer::new();
    java(out, Decimal::parse(buffer.format(number).as_bytes())?);
    Some(())
}

/// Writes a number like `Double.toString`: in plain notation from 0.001 to below 10,000,000,
/// and in scientific notation otherwise.
fn java(out: &mut Vec<u8>, number: Decimal<'_>) {
    if number.negative {
        out.push(b'-');
    }

    let leading = number.leading_zeros();
    let count = number.digits().count();
    let zeros = number.digits().rev().take_while(|digit| *digit == b'0').count();
    let significant = count.saturating_sub(leading + zeros);
    if significant == 0 {
        out.extend_from_slice(b"0.0");
        return;
    }

    // The number is 0.DIGITS times ten to this power.
    let whole = i32::try_from(number.whole.len()).unwrap_or(i32::MAX);
    let leading_zeros = i32::try_from(leading).unwrap_or(i32::MAX);
    let power = whole.saturating_sub(leading_zeros).saturating_add(number.exponent);
    let digits = || number.digits().skip(leading).take(significant);
    match power {
        -2..=0 => {
            out.extend_from_slice(b"0.");
            out.extend((power..0).map(|_| b'0'));
            out.extend(digits());
        }
        1..=7 => {
            let before = usize::try_from(power).unwrap_or(0);
            out.extend(digits().chain(std::iter::repeat(b'0')).take(before));
            out.push(b'.');
            if significant > before {
                out.extend(digits().skip(before));
            } else {
                out.push(b'0');
            }
        }
        _ => {
            out.extend(digits().take(1));
            out.push(b'.');
            if significant > 1 {
                out.extend(digits().skip(1));
            } else {
                out.push(b'0');
            }
            out.push(b'E');
            text::number(out, power.saturating_sub(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(text: &str) -> String {
        let mut out = Vec::new();
        float(&mut out, text.as_bytes()).expect("a number");
        String::from_utf8(out).expect("ASCII")
    }

    #[test]
    fn doubles_match_java_formatting() {
        for (text, expected) in [
            ("0", "0.0"),
            ("-0", "-0.0"),
            ("1", "1.0"),
            ("100", "100.0"),
            ("0.1", "0.1"),
            ("0.001", "0.001"),
            ("0.0001", "1.0E-4"),
            ("1e-05", "1.0E-5"),
            ("1234567.9", "1234567.9"),
            ("9999999", "9999999.0"),
            ("10000000", "1.0E7"),
            ("12345678.9", "1.23456789E7"),
            ("1e+300", "1.0E300"),
            ("2.2250738585072014e-308", "2.2250738585072014E-308"),
            ("-3.4028235e+38", "-3.4028235E38"),
            ("12e2147483647", "1.2E2147483646"),
            ("0.01e-2147483648", "1.0E-2147483648"),
        ] {
            assert_eq!(written(text), expected, "{text}");
        }
    }
}
