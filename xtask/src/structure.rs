//! Checks how the product's code is cut: the size and place of types, and what the modules of the MQTT layer name.

mod imports;
mod names;
mod sans_io;
mod source;
mod types;

use std::fs;
use std::path::Path;

use anyhow::Context as _;

use crate::files;
use source::Crate;

/// The root of the MQTT layer.
const MQTT: &str = "crates/edge/mqtt/src/lib.rs";

/// All violations in the libraries and programs of the product.
pub(crate) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let read = |file: &Path| Ok(fs::read_to_string(root.join(file))?);
    let mut sources = Vec::new();
    files::gather(&root.join(files::PRODUCT), &mut sources)?;
    sources.retain(|path| path.ends_with("src/lib.rs") || path.ends_with("src/main.rs"));
    sources.sort();
    let mut problems = Vec::new();
    let mut mqtt = None;
    for source in &sources {
        let file = source.strip_prefix(root)?;
        let code = Crate::load(file, &read)?;
        problems.extend(types::problems(&code));
        if file == Path::new(MQTT) {
            mqtt = Some(code);
        }
    }
    let mqtt =
        mqtt.with_context(|| format!("{MQTT} is missing; correct MQTT in xtask/src/structure.rs"))?;
    problems.extend(imports::missing(&mqtt));
    problems.extend(imports::problems(&mqtt));
    problems.extend(sans_io::problems(&mqtt));
    Ok(problems)
}
