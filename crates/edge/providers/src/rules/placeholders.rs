//! Finds the placeholders of EMQX in topic rules. They are valid text in a topic, so such a rule is accepted, but it
//! matches only that text.

const FOREIGN: [(&str, &str, &str); 2] = [
    ("${clientid}", "%c", "client id"),
    ("${username}", "%u", "user name"),
];

/// Maximum number of characters of a rule in a warning.
const QUOTED_MAX: usize = 120;

/// A warning about the first rule with `${clientid}`, and the first one with `${username}`.
pub fn placeholder_warning<'a>(rules: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let mut warnings = [None, None];
    for rule in rules.into_iter().filter(|it| it.contains("${")) {
        for ((foreign, own, meaning), warning) in FOREIGN.iter().zip(&mut warnings) {
            if warning.is_none() && rule.contains(foreign) {
                let rule: String = rule.chars().take(QUOTED_MAX).collect();
                *warning = Some(format!(
                    "in the rule {rule:?}, {foreign} is plain text and no placeholder; write {own} for the {meaning}"
                ));
            }
        }
    }
    (warnings.into_iter().flatten()).reduce(|first, second| format!("{first}. Also, {second}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_placeholder_of_emqx_is_named_once_with_its_replacement() {
        assert_eq!(placeholder_warning(["a/%c", "${other}"]), None);
        let warning =
            placeholder_warning(["a", "u/${username}", "c/${clientid}", "d/${clientid}"]).unwrap();
        assert!(
            warning.contains("\"c/${clientid}\"") && !warning.contains("d/"),
            "{warning}"
        );
        assert!(
            warning.contains("write %c") && warning.contains("write %u"),
            "{warning}"
        );
    }
}
