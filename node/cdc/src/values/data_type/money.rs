//! Gives `money` values the decimal places that they have in the database.
//!
//! The server stores an integer and places the point according to `lc_monetary`. Sessions use the C
//! locale for its fixed notation, which always has two places.

use crate::values::facts::TypeFacts;

/// The decimal places of the C locale.
pub(crate) const C_SCALE: u32 = 2;
const MONEY: u32 = 790;

/// Whether a type is `money` or an array of it.
pub(crate) fn is_money(base: &TypeFacts) -> bool {
    base.oid == MONEY || base.element == MONEY
}

/// Appends `text` to `out`, with `scale` places and no separators in each amount like `$1,234.56`.
pub(crate) fn rescale(text: &[u8], scale: usize, out: &mut Vec<u8>) {
    let mut parts = text.split(|byte| *byte == b'$');
    out.extend_from_slice(parts.next().unwrap_or_default());
    for part in parts {
        let point = part.iter().position(|byte| *byte == b'.').unwrap_or(part.len());
        // The amount ends after the point and the two places of the C locale.
        let (amount, rest) = part.split_at(part.len().min(point + 3));
        let digits =
            amount.iter().filter(|byte| byte.is_ascii_digit()).skip_while(|digit| **digit == b'0');
        let count = digits.clone().count();
        out.push(b'$');
        // Pad with zeros, so that at least one digit precedes the point.
        out.extend(std::iter::repeat_n(b'0', (scale + 1).saturating_sub(count)));
        out.extend(digits);
        if scale > 0 {
            out.insert(out.len() - scale, b'.');
        }
        out.extend_from_slice(rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn point_moves_in_values_and_arrays() {
        for (text, scale, expected) in [
            ("$15.00", 0, "$1500"),
            ("-$0.05", 3, "-$0.005"),
            ("$0.00", 0, "$0"),
            (r#"{$0.01,"-$1,234.56",NULL}"#, 3, r#"{$0.001,"-$123.456",NULL}"#),
        ] {
            let mut out = Vec::new();
            rescale(text.as_bytes(), scale, &mut out);
            assert_eq!(out, expected.as_bytes());
        }
    }
}
