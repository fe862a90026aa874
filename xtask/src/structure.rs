//! Checks what the modules of the MQTT layer and of the management crates name.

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

/// The roots of the crates in which no modules may import each other in a circle.
const WITHOUT_CIRCLES: [&str; 3] = [
    "crates/edge/api/src/lib.rs",
    "crates/edge/formats/src/lib.rs",
    "crates/edge/management/src/lib.rs",
];

/// All violations in these crates.
pub(crate) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let read = |file: &Path| Ok(fs::read_to_string(root.join(file))?);
    let mqtt = Crate::load(Path::new(MQTT), &read)
        .with_context(|| format!("cannot read {MQTT}; correct MQTT in xtask/src/structure.rs"))?;
    let mut problems = imports::missing(&mqtt);
    problems.extend(imports::problems(&mqtt));
    problems.extend(sans_io::problems(&mqtt));
    for file in WITHOUT_CIRCLES {
        problems.extend(imports::circles_of_siblings(&Crate::load(
            Path::new(file),
            &read,
        )?));
    }
    Ok(problems)
}
