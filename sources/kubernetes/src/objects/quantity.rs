//! Parses Kubernetes quantities, such as `4Gi`.

/// Parses a Kubernetes quantity into a number of bytes.
pub(crate) fn bytes(quantity: &str) -> Option<f64> {
    let end = quantity.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(quantity.len());
    let (number, unit) = quantity.split_at(end);
    let (small, large) = ("kMGTPE", "KMGTPE");
    let power = |units: &str, unit: &str| i32::try_from(units.find(unit)? + 1).ok();
    let factor = match (unit, unit.strip_suffix('i')) {
        ("", _) => 1.0,
        (_, Some(unit)) if unit.len() == 1 => 1024_f64.powi(power(large, unit)?),
        (unit, _) if unit.len() == 1 => 1000_f64.powi(power(small, unit)?),
        // Exponent notation, such as 4e9.
        _ => return quantity.parse().ok(),
    };
    Some(number.parse::<f64>().ok()? * factor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_quantities_parse_to_bytes() {
        for (quantity, expected) in [
            ("4Gi", Some(4_294_967_296.0)),
            ("4G", Some(4e9)),
            ("4e9", Some(4e9)),
            ("4E", Some(4e18)),
            ("1.5Ki", Some(1536.0)),
            ("100k", Some(1e5)),
            ("12", Some(12.0)),
            ("", None),
            ("4X", None),
            ("Gi", None),
        ] {
            assert_eq!(bytes(quantity), expected, "{quantity}");
        }
    }
}
