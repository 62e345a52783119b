//! Finds objects by their folder or by a pattern.

use super::request::{Request, read};
use super::{Bucket, Object};
use crate::error::{Error, Result, refuse};
use crate::find::{LeftOut, is_pattern, pattern};
use crate::location::Input;
use crate::stamp;
use crate::storage::Patience;
use percent_encoding::percent_decode_str;
use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Page {
    contents: Vec<Entry>,
    common_prefixes: Vec<Folder>,
    next_continuation_token: Option<String>,
    is_truncated: Option<bool>,
    encoding_type: String,
    name: Option<String>,
}

impl Page {
    /// Any XML or HTML document parses as an empty page. The root element is no help, because its name varies.
    fn checked(self) -> Result<Page> {
        if self.name.is_none()
            && self.is_truncated.is_none()
            && self.contents.is_empty()
            && self.common_prefixes.is_empty()
        {
            let text = "the response is not an S3 listing: check that AWS_ENDPOINT_URL names the server's S3 API";
            return Err(Error::Storage { text: text.into(), is_temporary: false });
        }
        Ok(self)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    key: String,
    size: u64,
    #[serde(default)]
    last_modified: String,
    e_tag: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Folder {
    prefix: String,
}

impl Bucket {
    /// The objects below a folder, also in its subfolders, whose keys sort after `after`.
    ///
    /// # Errors
    /// If the server fails.
    pub async fn list_after(&self, folder: &str, after: &str) -> Result<Vec<Object>> {
        let listed = self.list(folder, &[("start-after", after)], usize::MAX).await;
        listed
            .map(|(objects, _)| objects)
            .map_err(|error| error.during(format!("cannot list {}", self.location(folder))))
    }

    /// The objects whose keys begin with a prefix, and with a delimiter the folders. It stops once it has `most`.
    pub(crate) async fn list(
        &self,
        prefix: &str,
        more: &[(&str, &str)],
        most: usize,
    ) -> Result<(Vec<Object>, Vec<String>)> {
        let (mut objects, mut folders, mut token, patience) = (Vec::new(), Vec::new(), None, Patience::brief());
        loop {
            // XML cannot hold every character of a key.
            let fixed = [("list-type", "2"), ("encoding-type", "url"), ("prefix", prefix)];
            let query = fixed.iter().chain(more).filter(|(_, value)| !value.is_empty());
            let query = query.map(|(name, value)| (*name, (*value).to_owned()));
            let query = query.chain(token.map(|token| ("continuation-token", token))).collect();
            let request = Request { query, ..Request::default() };
            let page = patience
                .retry(|| async { Ok(read::<Page>(self.0.send(&request, &patience).await??, &patience).await??) });
            let Page { contents, common_prefixes, next_continuation_token, is_truncated, encoding_type, .. } =
                page.await?.checked()?;
            let decoded = |key: String| match encoding_type == "url" {
                true => percent_decode_str(&key.replace('+', " ")).decode_utf8_lossy().into_owned(),
                false => key,
            };
            folders.extend(common_prefixes.into_iter().map(|folder| decoded(folder.prefix)));
            let found = contents.into_iter().map(|Entry { key, size, last_modified, e_tag }| {
                let written = humantime::parse_rfc3339_weak(&last_modified).ok();
                let written =
                    written.and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok()).unwrap_or_default();
                Object { key: decoded(key), bytes: size, written_ms: written.as_millis() as i64, e_tag }
            });
            // Such an object only marks a folder.
            objects.extend(found.filter(|object| !object.key.ends_with('/')));
            token = next_continuation_token.filter(|token| !token.is_empty());
            match (is_truncated.unwrap_or(false), &token) {
                (true, None) => refuse!("the S3 server returned a truncated listing without a continuation token"),
                (true, Some(_)) if objects.len() < most => {}
                _ => return Ok((objects, folders)),
            }
        }
    }

    /// The objects that a key stands for: one, those of a folder without its subfolders, or those that match a pattern.
    /// A key is a pattern only if nothing has it as its name.
    pub(crate) async fn matching(&self, key: &str) -> Result<Vec<Input>> {
        let single = match key.is_empty() || key.ends_with('/') {
            true => Ok(None),
            false => self.input(key).await,
        };
        let single = match single {
            Ok(Some(file)) if file.bytes > 0 => return checked(vec![file]),
            Err(error) if error.is_temporary() => return Err(error),
            // The list tells why, which the answer to HEAD cannot.
            single => single.ok().flatten(),
        };
        let folder = key.trim_end_matches('/');
        let mut found = self.in_folder(folder, "*").await?;
        found.extend(single.filter(|_| found.is_empty()));
        let plain = key.split('/').filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/");
        match key.rsplit_once('/') {
            _ if !found.is_empty() => {}
            Some((folder, name)) if is_pattern(folder) && !self.in_folder(folder, "*").await?.is_empty() => {
                found = self.in_folder(folder, name).await?;
            }
            _ if is_pattern(key) => found = self.of_pattern(key).await?,
            _ if plain != folder => found = Box::pin(self.matching(&plain)).await?,
            _ => {}
        }
        checked(found)
    }

    async fn in_folder(&self, folder: &str, names: &str) -> Result<Vec<Input>> {
        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        let (objects, folders) = self.list(&prefix, &[("delimiter", "/")], usize::MAX).await?;
        let left = LeftOut::default();
        folders.iter().filter(|_| names == "*").for_each(|folder| left.folder(self.location(folder)));
        self.select(objects, &format!("{}{names}", glob::Pattern::escape(&prefix)), left)
    }

    async fn of_pattern(&self, key: &str) -> Result<Vec<Input>> {
        let fixed = key.split(['*', '?', '[', '{']).next().unwrap_or_default();
        let more: &[_] =
            if key[fixed.len()..].contains('/') || key.ends_with("**") { &[] } else { &[("delimiter", "/")] };
        let ((objects, folders), left, own) =
            (self.list(fixed, more, usize::MAX).await?, LeftOut::default(), pattern(key)?);
        folders
            .iter()
            .filter(|folder| own.matches(folder.trim_end_matches('/')))
            .for_each(|folder| left.folder(self.location(folder)));
        self.select(objects, &if key.ends_with("**") { format!("{key}/*") } else { key.to_owned() }, left)
    }

    fn select(&self, objects: Vec<Object>, key: &str, left: LeftOut) -> Result<Vec<Input>> {
        let (pattern, mut found) = (pattern(key)?, Vec::new());
        for Object { key, bytes, e_tag, .. } in objects {
            if pattern.matches(&key) {
                found.push(Input::of_version(self.location(&key), bytes, e_tag.as_deref().map_or(0, stamp::of_tag)));
            } else if pattern.would_match_hidden(&key) {
                left.hidden(self.location(&key));
            }
        }
        left.warn();
        Ok(found)
    }
}

fn checked(files: Vec<Input>) -> Result<Vec<Input>> {
    let is_unusable =
        |file: &&Input| file.path.contains(['\n', '\0']) || file.path.split('/').any(|part| matches!(part, "." | ".."));
    match files.iter().find(is_unusable) {
        Some(file) => Err(Error::Refused(format!(
            "the key of {:?} contains a line break or a `.` or `..` segment: rename it",
            file.path
        ))),
        None => Ok(files),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_web_page_is_not_an_empty_listing() {
        let is_listing = |text: &str| quick_xml::de::from_str::<Page>(text).unwrap().checked().is_ok();
        assert!(is_listing("<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"));
        assert!(!is_listing("<html><body>Log in</body></html>"));
    }
}
