//! Converts settings and quotas that are written with a unit, such as `"4MB"` or `"30d"`, to their numbers.

use bifrust_registry::Quota;
use bifrust_text::units::Unit;
use serde_json::Value;

/// Maximum number of characters of a wrong value that an error repeats.
const QUOTED_MAX: usize = 40;

pub(crate) fn of_setting(name: &str, value: Value) -> Result<Value, String> {
    let unit = Unit::of_name(name).filter(|_| value != "none");
    converted(name, unit, value)
}

pub(crate) fn of_quota(name: &str, value: Value) -> Result<Value, String> {
    use bifrust_registry::Unit::{Bytes, BytesPerSecond};
    let unit = name.parse().map(Quota::unit);
    let is_size = matches!(unit, Ok(Bytes | BytesPerSecond));
    converted(name, is_size.then_some(Unit::Bytes), value)
}

pub(crate) fn of_size(name: &str, value: Value) -> Result<Value, String> {
    converted(name, Some(Unit::Bytes), value)
}

pub(crate) fn of_duration(name: &str, value: Value) -> Result<Value, String> {
    converted(name, Some(Unit::Seconds), value)
}

/// Returns all other values unchanged. The check of the setting or quota then says what it takes.
fn converted(name: &str, unit: Option<Unit>, value: Value) -> Result<Value, String> {
    let (Some(unit), Some(text)) = (unit, value.as_str()) else {
        return Ok(value);
    };
    unit.parse(text).map(Value::from).map_err(|error| {
        let quoted: String = text.chars().take(QUOTED_MAX).collect();
        format!("{name} is {quoted:?}, which {error}")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::types::PlanFields;

    #[test]
    fn a_plan_with_units_equals_the_plan_with_their_numbers() {
        let text = "[settings]\nMaxUserPayloadBytes = '4MB'\nmax_session_expiry_seconds = '30d'\n\
                    RetainMessageMatchLimit = 'none'\n\
                    [quotas]\nTotalTransientFanOutBytesPerSeconds = '1KB'\nTotalConnections = 5\n\
                    [adjustable]\nMaxKeepAliveSeconds = { min = 10, max = '1h' }\nRetainEnabled = {}\n";
        let plan: PlanFields = toml::from_str(text).unwrap();
        let expected = json!({
            "settings": {
                "MaxUserPayloadBytes": 4_194_304,
                "MaxSessionExpirySeconds": 2_592_000,
                "RetainMessageMatchLimit": "none",
            },
            "quotas": {"TotalTransientFanOutBytesPerSeconds": 1024, "TotalConnections": 5},
            "adjustable": {"MaxKeepAliveSeconds": {"min": 10, "max": 3600}, "RetainEnabled": {}},
        });
        assert_eq!(json!(plan), expected);
    }

    #[test]
    fn a_unit_that_does_not_fit_is_refused() {
        for (table, name, value, expected) in [
            (
                "settings",
                "SessionInboxBytes",
                json!("30d"),
                "is not a size",
            ),
            (
                "settings",
                "SessionInboxSize",
                json!("4MB"),
                "must be a whole number",
            ),
            (
                "settings",
                "MaxKeepAliveSeconds",
                json!("1d"),
                "from 0 to 65535",
            ),
            (
                "quotas",
                "TotalRetainMatchPerSeconds",
                json!("5s"),
                "must be a whole number",
            ),
            (
                "adjustable",
                "MaxInflight",
                json!({"min": 1, "max": "1KB"}),
                "must be whole numbers",
            ),
        ] {
            let plan = serde_json::from_value::<PlanFields>(json!({table: {name: value}}));
            let error = plan.unwrap_err().to_string();
            assert!(error.contains(name) && error.contains(expected), "{error}");
        }
    }
}
