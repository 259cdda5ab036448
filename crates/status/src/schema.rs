//! Derives OpenAPI schemas from the types.

use schemars::JsonSchema;
use schemars::r#gen::SchemaSettings;
use schemars::schema::SchemaObject;
use schemars::visit::{Visitor, visit_schema_object};
use serde_json::{Value, json};

/// Returns the OpenAPI 3.1 schema of `T`, without references to other schemas.
#[must_use]
pub fn schema<T: JsonSchema>() -> Value {
    let settings = SchemaSettings::draft2019_09().with(|settings| settings.inline_subschemas = true);
    json!(settings.with_visitor(ForResponses).into_generator().into_root_schema_for::<T>().schema)
}

/// Removes what describes only the Rust types: their names, and the defaults of their readers.
#[derive(Clone, Debug)]
struct ForResponses;

impl Visitor for ForResponses {
    fn visit_schema_object(&mut self, schema: &mut SchemaObject) {
        schema.format = None;
        if let Some(metadata) = &mut schema.metadata {
            (metadata.title, metadata.default) = (None, None);
        }
        visit_schema_object(self, schema);
    }
}
