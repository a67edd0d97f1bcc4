//! Embedding models as data, and the columns that use them.

use std::fmt;
use std::sync::Arc;

use nodedb_expr::name::denied;
use nodedb_types::access::{Access, Authority, ObjectKind, Privilege};
use nodedb_types::limits::EMBEDDING_REQUEST_ELEMENTS_MAX;
use nodedb_types::properties::Embedding;
use nodedb_types::{Collection, CollectionId, Failure, RelationName, Result, SqlState, vector};

use super::Snapshot;
use super::dependency::{Address, Part};
use super::object::{Kind, Object};

/// The longest value of an option.
const OPTION_BYTES_MAX: usize = 4096;

#[derive(Clone, PartialEq, Debug)]
pub struct Model {
    pub id: CollectionId,
    /// The model's name in the catalog. See [`Model::key`].
    pub name: RelationName,
    pub options: Options,
    pub access: Access,
}

impl Model {
    /// Returns the catalog name of a model. Models belong to no schema, so the string in `embed('name', …)` means the same
    /// in every session.
    pub fn key(name: &str) -> RelationName {
        RelationName::new("", name)
    }

    /// Fails with 42501 unless the role has `USAGE`.
    pub fn check_usage(&self, who: &Authority) -> Result<()> {
        match self
            .access
            .allows(ObjectKind::Model, who)
            .has(Privilege::Usage)
        {
            true => Ok(()),
            false => Err(denied("model", &self.name)),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Provider {
    /// An HTTP endpoint in OpenAI's format.
    OpenAi,
    /// The server computes the vectors itself.
    Local,
}

impl Provider {
    pub fn name(self) -> &'static str {
        match self {
            Provider::OpenAi => "openai",
            Provider::Local => "local",
        }
    }
}

/// The bearer token of an endpoint.
#[derive(Clone, PartialEq)]
pub struct ApiKey(pub String);

impl fmt::Debug for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ApiKey")
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct Options {
    pub provider: Provider,
    pub url: Option<String>,
    /// The model's name at the HTTP endpoint. For a local model, it is the name on the model hub, or the folder that holds
    /// the model.
    pub model: Option<String>,
    pub api_key: Option<ApiKey>,
    /// The number of dimensions of the model's vectors, or 0 until it is known.
    pub dimensions: u32,
    /// Whether requests include the number of dimensions, for a model that can shorten its vectors.
    pub send_dimensions: bool,
    /// The number of texts in one request.
    pub batch_size: u32,
    /// The timeout for a whole request to the endpoint, including connecting, in milliseconds.
    pub timeout_ms: u32,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            provider: Provider::OpenAi,
            url: None,
            model: None,
            api_key: None,
            dimensions: 0,
            send_dimensions: false,
            batch_size: 32,
            timeout_ms: 30_000,
        }
    }
}

pub fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

impl Options {
    /// Returns the name and value of each option that is set, in the form that [`Options::set`] accepts.
    pub fn list(&self) -> impl Iterator<Item = (&'static str, String)> {
        let all = [
            ("provider", Some(self.provider.name().to_owned())),
            ("url", self.url.clone()),
            ("model", self.model.clone()),
            ("api_key", self.api_key.as_ref().map(|key| key.0.clone())),
            ("dimensions", Some(self.dimensions.to_string())),
            ("send_dimensions", Some(self.send_dimensions.to_string())),
            ("batch_size", Some(self.batch_size.to_string())),
            ("timeout_ms", Some(self.timeout_ms.to_string())),
        ];
        all.into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
    }

    /// Sets an option by name. An empty string unsets a text option. Fails with 22023 for an unknown name or an invalid
    /// value. The error does not quote the value.
    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        if value.len() > OPTION_BYTES_MAX {
            return Err(invalid(format!(
                "{name} can have at most {OPTION_BYTES_MAX} bytes"
            )));
        }
        let text = Some(value.to_owned()).filter(|text| !text.is_empty());
        let number = |most: u32| {
            let number = value
                .parse()
                .ok()
                .filter(|number| (1..=most).contains(number));
            number.ok_or_else(|| invalid(format!("{name} must be an integer from 1 to {most}")))
        };
        match (name, &*value.to_lowercase()) {
            ("provider", "openai") => self.provider = Provider::OpenAi,
            ("provider", "local") => self.provider = Provider::Local,
            ("provider", _) => return Err(invalid("provider must be 'openai' or 'local'")),
            ("url", _) => self.url = text,
            ("model", _) => self.model = text,
            ("api_key", _) if value.bytes().all(|byte| byte.is_ascii_graphic()) => {
                self.api_key = text.map(ApiKey)
            }
            ("api_key", _) => {
                return Err(invalid("api_key must be printable ASCII without spaces"));
            }
            ("dimensions", _) => {
                let positive = value.parse().ok().filter(|number| *number > 0);
                self.dimensions =
                    positive.ok_or_else(|| invalid("dimensions must be a positive integer"))?;
                vector::check_length(self.dimensions as usize)
                    .map_err(|failure| invalid(failure.message()))?;
            }
            ("send_dimensions", "true" | "on") => self.send_dimensions = true,
            ("send_dimensions", "false" | "off") => self.send_dimensions = false,
            ("send_dimensions", _) => return Err(invalid("send_dimensions must be true or false")),
            ("batch_size", _) => self.batch_size = number(2048)?,
            ("timeout_ms", _) => self.timeout_ms = number(600_000)?,
            _ => {
                return Err(invalid(format!("unrecognized parameter \"{name}\"")).with_hint(
                    "A model has provider, url, model, api_key, dimensions, send_dimensions, batch_size and timeout_ms.",
                ));
            }
        }
        Ok(())
    }

    /// The maximum number of texts in one request.
    pub fn texts_max(&self) -> usize {
        (self.batch_size as usize)
            .min(EMBEDDING_REQUEST_ELEMENTS_MAX / self.dimensions.max(1) as usize)
    }
}

impl Snapshot {
    pub fn all_models(&self) -> impl Iterator<Item = &Arc<Model>> {
        self.objects_of(Kind::Model)
            .filter_map(|object| match object {
                Object::Model(model) => Some(model),
                _ => None,
            })
    }

    /// Looks up a model by name. Fails with 42704 if it does not exist.
    pub fn model(&self, name: &str) -> Result<&Arc<Model>> {
        match self.object(Kind::Model, &Model::key(name)) {
            Some(Object::Model(model)) => Ok(model),
            _ => Err(Failure::new(
                SqlState::UndefinedObject,
                format!("model \"{name}\" does not exist"),
            )),
        }
    }

    pub fn model_of(&self, embedding: &Embedding) -> Result<&Arc<Model>> {
        let found = self.all_models().find(|model| model.id == embedding.model);
        found.ok_or_else(|| Failure::internal("an embedding without its model"))
    }

    /// Every column with `EMBED`, with its table.
    pub fn all_embeddings(&self) -> impl Iterator<Item = (&Arc<Collection>, &Embedding)> {
        self.all_collections().flat_map(|table| {
            table
                .properties
                .embeddings
                .iter()
                .map(move |own| (table, own))
        })
    }
}

pub fn address(table: &Collection, embedding: &Embedding) -> Address {
    Address::part(
        &table.name,
        Part::Embedding,
        &table.columns[embedding.column].name,
    )
}

/// Returns the `EMBED` clauses that use the model with this name.
pub fn dependents(catalog: &Snapshot, name: &str) -> Vec<Address> {
    let id = catalog.model(name).ok().map(|model| model.id);
    let using = catalog
        .all_embeddings()
        .filter(|(_, own)| Some(own.model) == id);
    using.map(|(table, own)| address(table, own)).collect()
}
