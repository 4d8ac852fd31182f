//! Downloads an object, or all objects below a prefix, from S3 or a compatible store.

mod sign;

use std::collections::BTreeMap;
use std::path::Path;

use nomadd_oci::artifact::ArtifactRequest;
use nomadd_taskconfig::artifact::{Mode, Source, percent_decode, percent_encode};
use reqwest::{Client, Response, StatusCode, Url};

use self::sign::Credentials;
use super::download::{DOWNLOAD_FILE, DownloadKind, EXTRACT_DIR};
use super::transfer::Transfer;
use super::{disk_failure, extract, http};
use crate::process::{Failure, excerpt};
use crate::tls;

/// The size limit of a listing or an error body, in bytes.
const MAX_DOCUMENT_BYTES: u64 = 16 << 20;

/// Downloads the source to [`DOWNLOAD_FILE`] or [`EXTRACT_DIR`].
pub async fn fetch(
    client: &Client,
    request: &ArtifactRequest,
    source: &Source,
    transfer: &mut Transfer,
) -> Result<DownloadKind, Failure> {
    let (location, key) = BucketLocation::parse(&http::parse_url(&source.url)?)?;
    let region = source.options.get("region").cloned().or(location.region).or_else(|| std::env::var("AWS_REGION").ok());
    let region = region.unwrap_or_else(|| "us-east-1".to_owned());
    let bucket = Bucket {
        client,
        url: location.url,
        region,
        credentials: Credentials::find(&source.options)?,
        headers: http::headers(request)?,
    };
    let version = source.options.get("version");
    let must_be_single_object =
        source.format.is_some() || source.checksum.is_some() || source.mode == Mode::File || version.is_some();
    let mut object_failure = None;
    // Request the object first, because many access keys may read but not list.
    if must_be_single_object || (source.mode == Mode::Any && !key.is_empty() && !key.ends_with('/')) {
        let response = bucket.get(&key, version.map(|version| ("versionId", version.as_str()))).await?;
        if response.status().is_success() {
            transfer.set_total_size(response.content_length())?;
            return transfer.save(response, Path::new(DOWNLOAD_FILE)).await.map(|()| DownloadKind::File);
        }
        let skip_listing =
            must_be_single_object || ![StatusCode::NOT_FOUND, StatusCode::FORBIDDEN].contains(&response.status());
        let failure = bucket.response_failure(response).await;
        if skip_listing {
            return Err(failure);
        }
        object_failure = Some(failure);
    }
    let prefix = if key.is_empty() || key.ends_with('/') { key } else { format!("{key}/") };
    let objects = bucket.list(&prefix, request.config.decompression_file_count_limit).await?;
    if objects.is_empty() {
        return Err(object_failure
            .unwrap_or_else(|| Failure::recoverable(format!("the bucket has no objects below {prefix:?}"))));
    }
    transfer.set_total_size(Some(objects.values().copied().fold(0, u64::saturating_add)))?;
    for key in objects.keys() {
        let path =
            Path::new(EXTRACT_DIR).join(extract::entry_path(key.strip_prefix(&prefix).unwrap_or(key).as_bytes())?);
        std::fs::create_dir_all(path.parent().unwrap_or(&path)).map_err(|error| disk_failure(&error))?;
        transfer.save(bucket.get_or_fail(key, None).await?, &path).await?;
    }
    Ok(DownloadKind::Directory)
}

/// The location of a bucket.
#[derive(Debug, PartialEq, Eq)]
struct BucketLocation {
    /// The bucket's URL, with a trailing slash.
    url: String,
    region: Option<String>,
}

impl BucketLocation {
    /// Splits a URL into bucket and key. Only Amazon's host names can hold the bucket and the region.
    fn parse(url: &Url) -> Result<(Self, String), Failure> {
        let host = url.host_str().unwrap_or_default();
        let labels: Vec<&str> =
            host.strip_suffix(".amazonaws.com").into_iter().flat_map(|name| name.split('.')).collect();
        let service_index = labels.iter().rposition(|label| *label == "s3" || label.starts_with("s3-"));
        let region = service_index
            .and_then(|index| labels[index + 1..].last().copied().or(labels[index].strip_prefix("s3-")))
            .map(str::to_owned);
        let (origin, path) = (url.origin().ascii_serialization(), url.path().trim_start_matches('/'));
        if service_index.is_some_and(|index| index > 0) {
            return Ok((Self { url: format!("{origin}/"), region }, percent_decode(path)));
        }
        match path.split_once('/').unwrap_or((path, "")) {
            ("", _) => Err(Failure::unrecoverable("its URL names no bucket; write s3::https://HOST/BUCKET/KEY")),
            (bucket, key) => Ok((Self { url: format!("{origin}/{bucket}/"), region }, percent_decode(key))),
        }
    }
}

struct Bucket<'a> {
    client: &'a Client,
    url: String,
    region: String,
    credentials: Option<Credentials>,
    headers: reqwest::header::HeaderMap,
}

impl Bucket<'_> {
    /// Sends a GET request. The signature requires the parameters to be sorted by name.
    async fn get<'a>(
        &self,
        key: &str,
        parameters: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Response, Failure> {
        let path: Vec<_> = key.split('/').map(percent_encode).collect();
        let query: Vec<_> =
            parameters.into_iter().map(|(name, value)| format!("{name}={}", percent_encode(value))).collect();
        let mut url = http::parse_url(&format!("{}{}", self.url, path.join("/")))?;
        url.set_query(Some(query.join("&")).filter(|query| !query.is_empty()).as_deref());
        let mut request = self.client.get(url.clone());
        let text = |value: &reqwest::header::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let mut headers = self.headers.iter().map(|(name, value)| (name.to_string(), text(value))).collect();
        if let Some(credentials) = &self.credentials {
            let now = jiff::Timestamp::now().to_string();
            credentials.sign(&url, &self.region, &now, &mut headers);
        }
        for (name, value) in headers {
            request = request.header(name, value);
        }
        request.send().await.map_err(|error| http::request_failure(&error))
    }

    async fn get_or_fail<'a>(
        &self,
        key: &str,
        parameters: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Response, Failure> {
        let response = self.get(key, parameters).await?;
        if response.status().is_success() { Ok(response) } else { Err(self.response_failure(response).await) }
    }

    /// Lists the keys below a prefix, with their sizes.
    async fn list(&self, prefix: &str, limit: u64) -> Result<BTreeMap<String, u64>, Failure> {
        let (mut objects, mut token) = (BTreeMap::new(), None::<String>);
        loop {
            let next = token.as_deref().map(|token| ("continuation-token", token));
            let response =
                self.get_or_fail("", next.into_iter().chain([("list-type", "2"), ("prefix", prefix)])).await?;
            let page =
                tls::read_body(response, MAX_DOCUMENT_BYTES).await.map_err(|error| http::request_failure(&error))?;
            let page =
                page.ok_or_else(|| Failure::recoverable("a page of the bucket's listing is longer than 16 MiB"))?;
            let page = String::from_utf8_lossy(&page);
            for object in page.split("<Contents>").skip(1) {
                // A key that ends in a slash represents a directory.
                if let Some(key) = xml_element_text(object, "Key").filter(|key| !key.ends_with('/')) {
                    objects
                        .insert(key, xml_element_text(object, "Size").and_then(|size| size.parse().ok()).unwrap_or(0));
                }
            }
            extract::check_file_count(objects.len() as u64, limit)?;
            let previous_token = std::mem::replace(
                &mut token,
                xml_element_text(&page, "NextContinuationToken").filter(|token| !token.is_empty()),
            );
            if token.is_none() {
                return Ok(objects);
            }
            if token == previous_token {
                return Err(Failure::recoverable("the bucket's listing repeats itself"));
            }
        }
    }

    /// Builds an error from S3's error code only. The rest of the body can contain the access key ID and the signed
    /// request.
    async fn response_failure(&self, response: Response) -> Failure {
        let status = response.status();
        let region = response.headers().get("x-amz-bucket-region").and_then(|value| value.to_str().ok()).map(excerpt);
        let body = tls::read_body(response, MAX_DOCUMENT_BYTES).await.ok().flatten().unwrap_or_default();
        let code =
            xml_element_text(&String::from_utf8_lossy(&body), "Code").map(|code| format!(" ({})", excerpt(&code)));
        let hint = match region.filter(|region| *region != self.region) {
            Some(region) => format!("; the bucket is in {region}: name that region in the source"),
            None if self.credentials.is_none() && status == StatusCode::FORBIDDEN => {
                "; the request had no credentials: set the options aws_access_key_id and aws_access_key_secret"
                    .to_owned()
            }
            None => String::new(),
        };
        Failure::recoverable(format!("bad response code: {}{}{hint}", status.as_u16(), code.unwrap_or_default()))
    }
}

/// Returns the text of the first element called `name`. S3 uses neither attributes nor CDATA in these elements.
fn xml_element_text(xml: &str, name: &str) -> Option<String> {
    let mut parts = xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0.split('&');
    let mut text = parts.next()?.to_owned();
    for part in parts {
        let (entity, rest) = part.split_once(';')?;
        text.push(match entity {
            "amp" => '&',
            "lt" => '<',
            "gt" => '>',
            "quot" => '"',
            "apos" => '\'',
            number => char::from_u32(match number.strip_prefix("#x") {
                Some(digits) => u32::from_str_radix(digits, 16).ok()?,
                None => number.strip_prefix('#')?.parse().ok()?,
            })?,
        });
        text.push_str(rest);
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_bucket_region_and_key_from_every_url_style() {
        for (bucket, region) in [
            ("https://s3.amazonaws.com/b/", None),
            ("https://s3-eu-west-1.amazonaws.com/b/", Some("eu-west-1")),
            ("https://b.s3.amazonaws.com/", None),
            ("https://s3-logs.s3.dualstack.us-west-2.amazonaws.com/", Some("us-west-2")),
            ("http://s3.minio.test:9000/b/", None),
        ] {
            let found = BucketLocation::parse(&Url::parse(&format!("{bucket}a%20b/c")).unwrap()).unwrap();
            assert_eq!(
                found,
                (BucketLocation { url: bucket.to_owned(), region: region.map(str::to_owned) }, "a b/c".to_owned())
            );
        }
        assert_eq!(xml_element_text("<Key>a&amp;b&#34;&#x27;</Key>", "Key").unwrap(), "a&b\"'");
    }
}
