//! Reads the Dockerfile of the image, so that an engine and `cargo xtask release` build the same one. Knows only the
//! instructions that this file uses, and refuses all others.

use anyhow::{Context as _, bail};
use serde_json::{Value, json};

pub(super) struct Dockerfile {
    pub(super) copies: Vec<Copied>,
    /// The member `config` of an image's configuration.
    pub(super) config: Value,
}

pub(super) struct Copied {
    /// The path in the context.
    pub(super) from: String,
    /// The path in the image, without the first slash.
    pub(super) to: String,
    /// `USER:GROUP`; root if there is none.
    pub(super) owner: Option<String>,
}

impl Dockerfile {
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let mut file = Self {
            copies: Vec::new(),
            // Engines add this path to every image that they build.
            config: json!({ "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"] }),
        };
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if !line.is_empty() && !line.starts_with('#') {
                (file.apply(line)).with_context(|| format!("Dockerfile:{number}: {line}"))?;
            }
        }
        Ok(file)
    }

    fn apply(&mut self, line: &str) -> anyhow::Result<()> {
        let config = &mut self.config;
        match line.split_once(' ').unwrap_or((line, "")) {
            ("FROM", "scratch") => {}
            ("COPY", words) => self.copies.push(copied(words)?),
            ("ENV", variable) if variable.contains('=') && !variable.contains([' ', '$', '"']) => {
                config["Env"]
                    .as_array_mut()
                    .into_iter()
                    .for_each(|all| all.push(json!(variable)))
            }
            ("USER", user) => config["User"] = json!(user),
            ("ENTRYPOINT", words) => config["Entrypoint"] = json!(list(words)?),
            ("CMD", words) => config["Cmd"] = json!(list(words)?),
            ("HEALTHCHECK", words) => config["Healthcheck"] = health_check(words)?,
            ("VOLUME", folders) => {
                for folder in list(folders)? {
                    config["Volumes"][folder] = json!({});
                }
            }
            ("EXPOSE", ports) => {
                for port in ports.split_whitespace() {
                    config["ExposedPorts"][format!("{}/tcp", port.parse::<u16>()?)] = json!({});
                }
            }
            _ => bail!("this needs a container engine; add it to xtask/src/release/dockerfile.rs"),
        }
        Ok(())
    }
}

fn list(text: &str) -> anyhow::Result<Vec<String>> {
    serde_json::from_str(text).context("write a list in JSON; the image has no shell")
}

fn copied(words: &str) -> anyhow::Result<Copied> {
    let mut words = words.split_whitespace().peekable();
    let owner = words.next_if(|word| word.starts_with("--chown="));
    match words.collect::<Vec<_>>()[..] {
        [from, to] if to.starts_with('/') && !to.ends_with('/') => Ok(Copied {
            from: from.to_owned(),
            to: to.trim_start_matches('/').to_owned(),
            owner: owner.map(|flag| flag.replace("--chown=", "")),
        }),
        _ => bail!("write COPY [--chown=USER:GROUP] FILE /FOLDER/NAME"),
    }
}

fn health_check(words: &str) -> anyhow::Result<Value> {
    let (flags, command) = words.split_once("CMD ").context("CMD is missing")?;
    let mut check = json!({ "Test": ([vec!["CMD".to_owned()], list(command)?].concat()) });
    for flag in flags.split_whitespace() {
        let (name, seconds) = match flag.strip_suffix('s').and_then(|it| it.split_once('=')) {
            Some(("--interval", seconds)) => ("Interval", seconds),
            Some(("--timeout", seconds)) => ("Timeout", seconds),
            Some(("--start-period", seconds)) => ("StartPeriod", seconds),
            _ => bail!("{flag} is not a known flag with a time in seconds"),
        };
        check[name] = json!(u64::from(seconds.parse::<u32>()?) * 1_000_000_000);
    }
    Ok(check)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dockerfile_of_a_clone_ends_with_that_of_the_archive() {
        fn last_stage(text: &str) -> Vec<&str> {
            let (_, stage) = text.rsplit_once("\nFROM ").unwrap();
            let is_instruction = |line: &&str| !line.is_empty() && !line.starts_with('#');
            stage.lines().filter(is_instruction).collect()
        }
        let of_clone = include_str!("../../../Dockerfile").replace("--from=build /archive/", "");
        let of_archive = include_str!("../../../deploy/image/Dockerfile");
        assert_eq!(last_stage(&of_clone), last_stage(of_archive));
    }

    #[test]
    fn what_needs_an_engine_is_refused_with_its_line() {
        let lines = [
            "FROM debian",
            "RUN true",
            "CMD start",
            "COPY a b /c",
            "COPY --from=other a /b",
            "HEALTHCHECK --interval=1m CMD [\"a\"]",
        ];
        for line in lines {
            let error = Dockerfile::parse(&format!("FROM scratch\n{line}")).err();
            assert_eq!(error.unwrap().to_string(), format!("Dockerfile:2: {line}"));
        }
    }
}
