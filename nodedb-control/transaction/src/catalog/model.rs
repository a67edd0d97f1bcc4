//! Embedding and reranking models as data, and the columns that use them.

use std::sync::Arc;

use nodedb_expr::name::denied;
use nodedb_types::access::{Access, Authority, ObjectKind, Privilege};
use nodedb_types::limits::EMBEDDING_REQUEST_ELEMENTS_MAX;
use nodedb_types::properties::Embedding;
use nodedb_types::secret::Secret;
use nodedb_types::{Collection, CollectionId, Failure, RelationName, Result, SqlState, vector};

use super::Snapshot;
use super::dependency::{Address, Part};
use super::object::{Kind, Object};

/// The longest value of an option.
const OPTION_BYTES_MAX: usize = 4096;

#[derive(Clone, PartialEq, Debug)]
pub struct Model {
    pub id: CollectionId,
    /// The embedding model's name. Its schema part is empty, because models belong to no schema.
    pub name: RelationName,
    pub options: Options,
    pub access: Access,
}

impl Model {
    /// Converts an embedding model's name to its lookup key in the catalog. The key has no schema, so `embed('name', …)`
    /// finds the same model whatever the search path is.
    pub fn key(name: &str) -> RelationName {
        RelationName::new("", name)
    }

    /// Checks that the role `who` has the `USAGE` privilege on this embedding model. Fails with 42501 if not.
    pub fn check_usage(&self, who: &Authority) -> Result<()> {
        if self
            .access
            .allows(ObjectKind::Model, who)
            .has(Privilege::Usage)
        {
            Ok(())
        } else {
            Err(denied("model", &self.name))
        }
    }

    /// Fails with 42809 if the model has another task.
    pub fn check_task(&self, task: Task) -> Result<()> {
        if self.options.task == task {
            return Ok(());
        }
        let message = format!(
            "model {} has the task '{}', not '{}'",
            &*self.name,
            self.options.task.name(),
            task.name()
        );
        Err(Failure::new(SqlState::WrongObjectType, message)
            .with_hint("SHOW MODELS lists the models with their tasks."))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Task {
    /// The model turns a text into a vector.
    Embed,
    /// The model scores a text for a query.
    Rerank,
}

impl Task {
    pub fn name(self) -> &'static str {
        match self {
            Task::Embed => "embed",
            Task::Rerank => "rerank",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Provider {
    /// The embeddings come from an HTTP endpoint with an OpenAI-compatible API.
    OpenAi,
    /// The scores come from an HTTP endpoint in the format of Cohere's `/rerank`.
    Cohere,
    /// The scores come from the `/rerank` endpoint of Text Embeddings Inference.
    Tei,
    /// The embedding model runs inside the database server.
    Local,
}

impl Provider {
    pub fn name(self) -> &'static str {
        match self {
            Provider::OpenAi => "openai",
            Provider::Cohere => "cohere",
            Provider::Tei => "tei",
            Provider::Local => "local",
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct Options {
    pub task: Task,
    pub provider: Provider,
    pub url: Option<String>,
    /// The name by which the HTTP endpoint knows the embedding model. For a model that runs locally, it is its name on the
    /// model hub, or the folder that holds its files.
    pub model: Option<String>,
    /// It is sent as a bearer token.
    pub api_key: Option<Secret>,
    /// The number of dimensions of the embedding model's vectors, or 0 if it is not known yet. A reranking model has 0.
    pub dimensions: u32,
    /// Whether requests to the embedding endpoint state the wanted number of dimensions. Some models can return shorter
    /// vectors when asked.
    pub send_dimensions: bool,
    /// The configured maximum number of texts in one request to the embedding model.
    pub batch_size: u32,
    /// The timeout for one HTTP request to the embedding endpoint, in milliseconds. It includes the time to connect.
    pub timeout_ms: u32,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            task: Task::Embed,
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
    /// Returns the options that are set for an embedding model, as (name, value) pairs that [`Options::set`] accepts.
    pub fn list(&self) -> impl Iterator<Item = (&'static str, String)> {
        let all = [
            (
                "task",
                (self.task != Task::Embed).then(|| self.task.name().to_owned()),
            ),
            ("provider", Some(self.provider.name().to_owned())),
            ("url", self.url.clone()),
            ("model", self.model.clone()),
            ("api_key", self.api_key.as_ref().map(|key| key.0.clone())),
            (
                "dimensions",
                (self.dimensions > 0).then(|| self.dimensions.to_string()),
            ),
            ("send_dimensions", Some(self.send_dimensions.to_string())),
            ("batch_size", Some(self.batch_size.to_string())),
            ("timeout_ms", Some(self.timeout_ms.to_string())),
        ];
        all.into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
    }

    /// Sets an option of an embedding model by name. An empty string unsets a text option. Fails with 22023 for an unknown
    /// name or an invalid value. The error omits the value, which could be an API key.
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
            ("provider", "cohere") => self.provider = Provider::Cohere,
            ("provider", "tei") => self.provider = Provider::Tei,
            ("provider", _) => {
                return Err(invalid(
                    "provider must be 'openai', 'cohere', 'tei' or 'local'",
                ));
            }
            ("task", "embed") => self.task = Task::Embed,
            ("task", "rerank") => self.task = Task::Rerank,
            ("task", _) => return Err(invalid("task must be 'embed' or 'rerank'")),
            ("url", _) => self.url = text,
            ("model", _) => self.model = text,
            ("api_key", _) if value.bytes().all(|byte| byte.is_ascii_graphic()) => {
                self.api_key = text.map(Secret)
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
                    "A model has task, provider, url, model, api_key, dimensions, send_dimensions, batch_size and timeout_ms.",
                ));
            }
        }
        Ok(())
    }

    /// Returns the maximum number of texts in one request to the embedding model. This is `batch_size`, or fewer if the
    /// resulting vectors would exceed `EMBEDDING_REQUEST_ELEMENTS_MAX` elements in total.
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

    /// Looks up an embedding model by name. Fails with 42704 if it does not exist.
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

    /// Iterates over the `EMBED` clauses of all columns in the catalog, each paired with its table.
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

/// Returns the `EMBED` clauses whose text is the column at position `at`. For an expression, that is a hidden column.
pub fn embeddings_of(table: &Collection, at: usize) -> impl Iterator<Item = Address> {
    let all = table.properties.embeddings.iter();
    all.filter(move |own| own.source == at)
        .map(|own| address(table, own))
}

/// Returns the stored text of the expression that is embedded, or `None` if a column is embedded.
pub fn expression<'t>(table: &'t Collection, embedding: &Embedding) -> Option<&'t str> {
    let source = &table.columns[embedding.source];
    source.default.as_deref().filter(|_| source.is_hidden)
}

/// Returns the columns' `EMBED` clauses that use the embedding model `name`.
pub fn dependents(catalog: &Snapshot, name: &str) -> Vec<Address> {
    let id = catalog.model(name).ok().map(|model| model.id);
    let using = catalog
        .all_embeddings()
        .filter(|(_, own)| Some(own.model) == id);
    using.map(|(table, own)| address(table, own)).collect()
}
