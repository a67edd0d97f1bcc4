//! Paths, `file://` URLs and `s3://` URLs, as backups and statements name them.

use std::fmt;
use std::path::{Path, PathBuf};

use nodedb_types::{Failure, Result, SqlState};

/// An object or a prefix in a bucket. The key has no slash at either end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Url {
    pub bucket: String,
    pub key: String,
}

impl Url {
    /// The key of `name` under this prefix.
    pub fn key_of(&self, name: &str) -> String {
        if self.key.is_empty() {
            name.to_owned()
        } else {
            format!("{}/{name}", self.key)
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.bucket, self.key)
    }
}

/// Where files are: on this machine or in a bucket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Location {
    Local(PathBuf),
    Bucket(Url),
}

impl Location {
    /// Parses a path or a URL. Nothing is percent-decoded. Fails with 0A000 for another scheme, and with 22023 for a wrong
    /// URL. No message repeats the URL, because it may hold a password.
    pub fn parse(path: impl AsRef<Path>) -> Result<Location> {
        let path = path.as_ref();
        let wrong =
            |hint| Failure::new(SqlState::InvalidParameterValue, "invalid URL").with_hint(hint);
        match path.to_str().and_then(|text| text.split_once("://")) {
            Some(("file", path)) if path.starts_with('/') => Ok(Location::Local(path.into())),
            Some(("file", _)) => Err(wrong("Write an absolute path, as in file:///srv/backups.")),
            Some(("s3", rest)) => {
                let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
                let is_name = bucket.starts_with(|c: char| c.is_ascii_alphanumeric())
                    && bucket
                        .chars()
                        .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
                match trimmed_key(key) {
                    Some(key) if is_name => Ok(Location::Bucket(Url {
                        bucket: bucket.to_owned(),
                        key: key.into(),
                    })),
                    _ => Err(wrong(
                        "Write s3://bucket/path. The endpoint and the credentials come from the AWS_* environment variables.",
                    )),
                }
            }
            _ => refuse_url(path)
                .map(|()| Location::Local(path.to_owned()))
                .map_err(|failure| {
                    failure.with_hint("Specify a path, or a URL with s3:// or file://.")
                }),
        }
    }

    pub fn join(&self, name: &str) -> Location {
        match self {
            Location::Local(path) => Location::Local(path.join(name)),
            Location::Bucket(url) => Location::Bucket(Url {
                bucket: url.bucket.clone(),
                key: url.key_of(name),
            }),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Local(path) => write!(f, "{}", path.display()),
            Location::Bucket(url) => write!(f, "{url}"),
        }
    }
}

/// Removes a slash at either end of a key. Returns `None` if a part is empty, `.` or `..`, or has a control character.
fn trimmed_key(written: &str) -> Option<&str> {
    let key = written.strip_prefix('/').unwrap_or(written);
    if key.is_empty() {
        return Some(key);
    }
    let key = key.strip_suffix('/').unwrap_or(key);
    let is_wrong =
        |part: &str| ["", ".", ".."].contains(&part) || part.bytes().any(|b| b.is_ascii_control());
    (!key.split('/').any(is_wrong)).then_some(key)
}

/// Fails with 0A000 if the path is a URL such as `s3://bucket/x`, which would otherwise be taken for a local folder named
/// `s3:`.
pub fn refuse_url(place: &Path) -> Result<()> {
    let text = place.to_string_lossy();
    let in_scheme = |c: char| c.is_ascii_alphanumeric() || "+-.".contains(c);
    match text.split_once(":/") {
        Some((scheme, _))
            if scheme.starts_with(|c: char| c.is_ascii_alphabetic())
                && scheme.chars().all(in_scheme) =>
        {
            // The rest of a URL may hold a password.
            Err(
                Failure::unsupported(format!("a URL ({scheme}://) in place of a directory"))
                    .with_hint("Specify a local directory."),
            )
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_stays_inside_its_bucket() {
        let key = |url: &str| match Location::parse(url) {
            Ok(Location::Bucket(url)) => Some(url.key),
            _ => None,
        };
        for (url, wanted) in [
            ("s3://b", ""),
            ("s3://b//", ""),
            ("s3://b//a/*.csv/", "a/*.csv"),
        ] {
            assert_eq!(key(url).as_deref(), Some(wanted), "{url}");
        }
        for url in [
            "s3://b/a//c",
            "s3://b/../c",
            "s3://b/a/.",
            "s3://b/a\n",
            "s3://u:p@b/a",
        ] {
            assert_eq!(key(url), None, "{url}");
        }
    }
}
