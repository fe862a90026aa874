//! Checks what the modules of the MQTT layer name.

mod imports;
mod names;
mod sans_io;
mod source;

use std::fs;
use std::path::Path;

use anyhow::Context as _;

use source::Crate;

/// The root of the MQTT layer.
const MQTT: &str = "crates/edge/mqtt/src/lib.rs";

/// All violations in the MQTT layer.
pub(crate) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let read = |file: &Path| Ok(fs::read_to_string(root.join(file))?);
    let mqtt = Crate::load(Path::new(MQTT), &read)
        .with_context(|| format!("cannot read {MQTT}; correct MQTT in xtask/src/structure.rs"))?;
    let mut problems = imports::missing(&mqtt);
    problems.extend(imports::problems(&mqtt));
    problems.extend(sans_io::problems(&mqtt));
    Ok(problems)
}
