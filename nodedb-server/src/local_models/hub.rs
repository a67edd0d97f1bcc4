//! Downloads a model from the Hugging Face Hub, or from the mirror that `HF_ENDPOINT` names.
//!
//! The server's environment names the hub and the proxy, so these may have private addresses. A redirect to another host
//! obeys the list of allowed addresses, unless it goes through the proxy. A folder has its final name only when it is complete.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nodedb_bridge::outbound::{Outbound, Request};
use nodedb_inference::{WEIGHTS, file_bytes_max, unusable};
use nodedb_protocol::outbound::Http;
use nodedb_types::{Failure, Result};
use tokio::sync::Mutex;

use super::blocking;
use crate::data_dir::fork::refusal;

const HUB: &str = "https://huggingface.co";
/// The publisher of a model whose name has none.
const PUBLISHER: &str = "sentence-transformers";

const WEIGHTS_WAIT: Duration = Duration::from_secs(600);
/// For the other files. They come first, so a network that drops all packets is noticed soon.
const FILE_WAIT: Duration = Duration::from_secs(20);
const REDIRECTS_MAX: usize = 5;

/// Two spellings of a name have the same folder.
static DOWNLOADING: Mutex<()> = Mutex::const_new(());

/// Returns the folder under `root` that holds the `files` of a model. Downloads them first if one is missing.
pub async fn fetch(
    http: Option<&Http>,
    model: &str,
    files: &[&str],
    root: &Path,
) -> Result<PathBuf> {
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
    let is_complete = || files.iter().all(|file| folder.join(file).is_file());
    if is_complete() {
        return Ok(folder);
    }
    let http = http.ok_or_else(|| refusal("download a model"))?;
    let _alone = DOWNLOADING.lock().await;
    if is_complete() {
        return Ok(folder);
    }
    let model = format!("{publisher}/{name}");
    let downloaded = download(http, &model, files, &partial).await;
    downloaded.map_err(|failure| {
        failure.with_hint(format!(
            "Check the name and the task, or supply a folder: on a machine with a network, run \"hf download {model} {} --local-dir DIR\". \
             Copy DIR to the server, and use its absolute path as the option model. HF_ENDPOINT selects a mirror.",
            files.join(" ")
        ))
    })?;
    if folder.is_dir() {
        // It has the files for another task.
        std::fs::remove_dir_all(&folder).map_err(unusable)?;
    }
    std::fs::rename(&partial, &folder).map_err(unusable)?;
    Ok(folder)
}

/// Returns the first of these environment variables that is not empty.
fn variable(names: &[&str]) -> Option<String> {
    let mut values = names.iter().filter_map(|name| std::env::var(name).ok());
    values.find(|value| !value.is_empty())
}

async fn download(http: &Http, model: &str, files: &[&str], folder: &Path) -> Result<()> {
    let is_on = |value: String| ["1", "on", "true", "yes"].contains(&&*value.to_lowercase());
    if variable(&["HF_HUB_OFFLINE"]).is_some_and(is_on) {
        return Err(unusable(
            "it is not downloaded yet, and HF_HUB_OFFLINE is set",
        ));
    }
    let hub = variable(&["HF_ENDPOINT"]).unwrap_or_else(|| HUB.to_owned());
    tracing::info!(model, "downloading a model");
    for &file in files {
        let url = format!("{}/{model}/resolve/main/{file}", hub.trim_end_matches('/'));
        let wait = if file == WEIGHTS {
            WEIGHTS_WAIT
        } else {
            FILE_WAIT
        };
        let bytes = tokio::time::timeout(wait, get(http, url, file)).await;
        let bytes =
            bytes.map_err(|_| unusable(format!("the download of {file} takes too long")))??;
        let path = folder.join(file);
        blocking(move || write(&path, &bytes))
            .await?
            .map_err(unusable)?;
    }
    Ok(())
}

/// The scheme, the host and the port of a URL.
fn origin(url: &str) -> String {
    Vec::from_iter(url.split('/').take(3)).join("/")
}

/// Whether `list`, which has the format of `NO_PROXY`, names the host of `url` or one of its domains.
fn is_listed(url: &str, list: &str) -> bool {
    let host = url.split(['/', ':']).nth(3).unwrap_or_default();
    let mut entries = list
        .split(',')
        .map(|entry| entry.trim().trim_start_matches('.'));
    entries.any(|entry| entry == "*" || format!(".{host}").ends_with(&format!(".{entry}")))
}

/// Returns the proxy for a URL. Only HTTPS goes through one.
fn proxy_for(url: &str) -> Option<String> {
    let is_direct = !url.starts_with("https://")
        || variable(&["no_proxy", "NO_PROXY"]).is_some_and(|list| is_listed(url, &list));
    variable(&["https_proxy", "HTTPS_PROXY"]).filter(|_| !is_direct)
}

async fn get(http: &Http, mut url: String, file: &str) -> Result<Vec<u8>> {
    let (hub, failed) = (origin(&url), |failure: Failure| unusable(failure.message()));
    for _ in 0..=REDIRECTS_MAX {
        let http = match proxy_for(&url) {
            Some(proxy) => Http::through_proxy(&proxy).map_err(failed)?,
            None if origin(&url) == hub => Http::trusting(&url).map_err(failed)?,
            None => http.clone(),
        };
        let request = Request {
            url: &url,
            headers: &[],
            body: None,
            answer_bytes_max: Some(file_bytes_max(file)),
        };
        let answer = http.client().send(&request).await.map_err(failed)?;
        url = match (answer.status, answer.location) {
            (200, _) => return Ok(answer.body),
            (300..400, Some(path)) if path.starts_with('/') => origin(&url) + &path,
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
    path.parent()
        .map(nodedb_files::modes::create_folders)
        .transpose()?;
    let mut file = nodedb_files::modes::create_file(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_names_hosts_and_domains() {
        let url = "https://cdn.hf.co:8443/a";
        for list in ["*", "localhost, .hf.co", "cdn.hf.co"] {
            assert!(is_listed(url, list), "{list}");
        }
        assert!(!is_listed(url, "f.co,,cdn"));
    }
}
