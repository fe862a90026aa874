//! Checks the test programs. Each one costs seconds to link, so a crate has one, and a file of tests that is no module
//! of it would never run.

use std::fs;
use std::path::Path;

use anyhow::Context as _;
use cargo_metadata::Metadata;

/// The only package with several test programs: they need different numbers of nodes.
const END_TO_END: &str = "bifrust-e2e";

/// Packages with several test programs, and files of tests that no program has.
pub(crate) fn check(metadata: &Metadata) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    for package in metadata.workspace_packages() {
        let programs: Vec<_> = package.targets.iter().filter(|one| one.is_test()).collect();
        if programs.len() > 1 && package.name != END_TO_END {
            problems.push(format!(
                "{} has {} test programs; make their files modules of one tests/NAME/main.rs",
                package.name,
                programs.len()
            ));
        }
        for program in programs {
            problems.extend(undeclared(program.src_path.as_std_path())?);
        }
    }
    Ok(problems)
}

/// The source files below a module that it or its modules do not declare.
fn undeclared(module: &Path) -> anyhow::Result<Vec<String>> {
    let folder = match module.parent() {
        Some(folder) if module.ends_with("main.rs") => folder.to_owned(),
        _ => module.with_extension(""),
    };
    let mut problems = Vec::new();
    if !folder.is_dir() {
        return Ok(problems);
    }
    let text = fs::read_to_string(module).with_context(|| module.display().to_string())?;
    for entry in fs::read_dir(&folder)? {
        let file = entry?.path();
        if file == module || file.extension().is_none_or(|ending| ending != "rs") {
            continue;
        }
        let name = file.file_stem().unwrap_or_default().to_string_lossy();
        let declaration = format!("mod {name};");
        let mut code = text.lines().filter(|line| !line.trim().starts_with("//"));
        if code.any(|line| line.ends_with(&declaration)) {
            problems.extend(undeclared(&file)?);
        } else {
            let (file, module) = (file.display(), module.display());
            problems.push(format!(
                "{file} never runs; add `{declaration}` to {module}"
            ));
        }
    }
    Ok(problems)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_are_no_modules_are_reported_at_any_depth() {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join("a")).unwrap();
        for (name, text) in [
            ("main.rs", "mod a;\n// mod b;\n"),
            ("a.rs", "pub(crate) mod c;\n"),
            ("b.rs", ""),
            ("a/c.rs", ""),
            ("a/d.rs", ""),
            ("a/input.toml", ""),
        ] {
            fs::write(home.path().join(name), text).unwrap();
        }
        let mut problems = undeclared(&home.path().join("main.rs")).unwrap();
        problems.sort();
        assert_eq!(problems.len(), 2, "{problems:?}");
        assert!(problems[0].contains("add `mod d;`") && problems[1].contains("add `mod b;`"));
    }
}
