//! Downloads a model from the Hugging Face Hub, or from the mirror that `HF_ENDPOINT` names.
//!
//! Each request, also after a redirect, obeys the list of allowed addresses. A folder has its final name only when it is complete.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nodedb_bridge::outbound::{Outbound, Request};
use nodedb_inference::{SentenceModel, file_bytes_max, unusable};
use nodedb_protocol::outbound::Http;
use nodedb_types::Result;
use tokio::sync::Mutex;

use super::blocking;

const HUB: &str = "https://huggingface.co";
/// The publisher of a model whose name has none.
const PUBLISHER: &str = "sentence-transformers";

const FILE_WAIT: Duration = Duration::from_secs(600);
const REDIRECTS_MAX: usize = 5;

/// Two spellings of a name have the same folder.
static DOWNLOADING: Mutex<()> = Mutex::const_new(());

/// Returns the folder under `root` that holds the embedding model `model`. Downloads the model from Hugging Face first
/// if the folder is missing.
pub async fn fetch(http: &Http, model: &str, root: &Path) -> Result<PathBuf> {
    let (publisher, name) = model.split_once('/').unwrap_or((PUBLISHER, model));
    let is_name = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_alphanumeric())
            && part
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    };
    if !is_name(publisher) || !is_name(name) {
        return Err(unusable(
            "it is neither a name such as publisher/name nor an absolute path",
        ));
    }
    let (folder, partial) = (
        root.join(publisher).join(name),
        root.join(publisher).join(format!(".{name}")),
    );
    if folder.is_dir() {
        return Ok(folder);
    }
    let _alone = DOWNLOADING.lock().await;
    if folder.is_dir() {
        return Ok(folder);
    }
    let hub = std::env::var("HF_ENDPOINT").unwrap_or_else(|_| HUB.to_owned());
    tracing::info!(model, "downloading a model");
    for file in SentenceModel::FILES {
        let url = format!(
            "{}/{publisher}/{name}/resolve/main/{file}",
            hub.trim_end_matches('/')
        );
        let bytes = tokio::time::timeout(FILE_WAIT, get(http, url, file)).await;
        let (bytes, path) = (
            bytes.map_err(|_| unusable(format!("the download of {file} takes too long")))??,
            partial.join(file),
        );
        blocking(move || write(&path, &bytes))
            .await?
            .map_err(unusable)?;
    }
    std::fs::rename(&partial, &folder).map_err(unusable)?;
    Ok(folder)
}

async fn get(http: &Http, mut url: String, file: &str) -> Result<Vec<u8>> {
    let mut client = http.client();
    for _ in 0..=REDIRECTS_MAX {
        let request = Request {
            url: &url,
            headers: &[],
            body: None,
            answer_bytes_max: Some(file_bytes_max(file)),
        };
        let answer = client
            .send(&request)
            .await
            .map_err(|failure| unusable(failure.message()))?;
        url = match (answer.status, answer.location) {
            (200, _) => return Ok(answer.body),
            (300..400, Some(path)) if path.starts_with('/') => {
                Vec::from_iter(url.split('/').take(3)).join("/") + &path
            }
            (300..400, Some(to)) if to.starts_with("https://") || url.starts_with("http://") => to,
            (status, _) => {
                return Err(unusable(format!(
                    "the hub has answered with status {status} for {file}"
                )));
            }
        };
    }
    Err(unusable(format!("too many redirects for {file}")))
}

fn write(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    path.parent().map(std::fs::create_dir_all).transpose()?;
    let mut file = std::fs::File::create(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}
