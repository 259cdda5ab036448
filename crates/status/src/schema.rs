//! Derives OpenAPI schemas from the types.

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema};
use serde_json::Value;

/// Returns the OpenAPI 3.1 schema of `T`, without references to other schemas.
#[must_use]
pub fn schema<T: JsonSchema>() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.inline_subschemas = true;
        settings.meta_schema = None;
    });
    settings.with_transform(RecursiveTransform(for_responses)).into_generator().into_root_schema_for::<T>().to_value()
}

/// Removes what describes only the Rust types: their names, and the defaults of their readers.
fn for_responses(schema: &mut Schema) {
    for keyword in ["format", "title", "default"] {
        schema.remove(keyword);
    }
}
