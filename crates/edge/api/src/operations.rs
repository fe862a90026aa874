//! Reads the operations of an OpenAPI document.

use serde_json::Value;

/// The methods that operations have, in the order in which they are listed.
pub(crate) const METHODS: [&str; 5] = ["get", "post", "put", "patch", "delete"];

/// Path, method and description of each operation.
pub(crate) fn operations(document: &Value) -> impl Iterator<Item = (&str, &str, &Value)> {
    let paths = document["paths"].as_object().into_iter().flatten();
    paths.flat_map(|(path, item)| {
        let present = move |method| Some((path.as_str(), method, item.get(method)?));
        METHODS.into_iter().filter_map(present)
    })
}
