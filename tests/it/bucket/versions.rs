//! Tests of the requests for object versions, Object Lock and conditional writes.

use std::sync::{Arc, Mutex};

use proto_types::{BundleId, LogIndex, lock};
use serde_json::json;
use storage::bucket::{
    Bucket, BucketSettings, DefaultRetention, PART_BYTES, StoredVersion, bundle_objects,
};
use tests::S3;
use tests::host::ports::Port;
use tests::servers::http_helpers::{complete_response, serve};
use tokio::runtime::Runtime;

const DAY_MS: u64 = 86_400_000;

#[tests::second_tier]
fn minio_versions_are_listed_read_and_locked() {
    proto::tls::install_crypto_provider();
    let directory = tempfile::tempdir().expect("a directory");
    let skip = |it: String| tests::skip::skip("minio_versions_are_listed_read_and_locked", &it);
    let Ok(s3) = S3::minio(directory.path()).map_err(skip) else { return };
    let runtime = Runtime::new().expect("a runtime");
    // The client has to learn the region.
    let open = |url: &str| {
        let settings = BucketSettings { url: url.to_owned(), region: None, ..s3.settings("") };
        Bucket::open(&settings, runtime.handle().clone()).expect("valid settings")
    };
    let (url, large) = ("s3://vault/a b+c=d", vec![7; PART_BYTES + 1]);
    let (bucket, bundle) =
        (open(url), bundle_objects::name(&BundleId::from_bytes([1; 32]), LogIndex::new(1)));
    for (name, content) in [("record", vec![1]), ("signs/1", vec![1]), (&bundle, large.clone())] {
        bucket.put_new(name, content).expect("written");
        bucket.delete(name).expect("deleted");
        bucket.put_new(name, vec![2]).expect("written");
    }
    assert!(bucket.check_conditional_writes("record", vec![2]).expect("an answer"));
    let versions = open(url).versions().expect("listed");
    let markers: Vec<_> = versions.iter().map(|it| it.is_delete_marker).collect();
    assert_eq!(markers, [false, true, false, false, true, false]);
    let (view, copy) = (bucket.at(&versions, u64::MAX), open("s3://vault/copy"));
    view.list("").expect("listed").iter().for_each(|it| view.copy_to(&copy, it).expect("copied"));
    assert!(s3.read("copy/record") == [2] && s3.read(&format!("copy/{bundle}")) == large);
    view.delete("record").expect_err("the view is read-only");

    let expected = DefaultRetention { days: 1, is_compliance: true, has_event_hold: false };
    assert_eq!(bucket.default_retention().expect("read"), Some(expected));
    s3.minio_client(&["mb", "--region", "local", "store/plain"]);
    assert_eq!(open("s3://plain").default_retention().expect("read"), None);
    let (oldest, until) = (&versions[5], versions[5].modified_ms + 3 * DAY_MS);
    bucket.extend_lock(oldest, until, true).expect("extended");
    bucket.extend_lock(oldest, until - DAY_MS, true).expect("a longer lock is accepted");
    let info =
        s3.minio_client(&["retention", "info", "--vid", &oldest.id, "store/vault/a b+c=d/record"]);
    let date = jiff::Timestamp::from_second(until.div_ceil(1000).cast_signed()).expect("a time");
    assert!(info.contains(&date.to_string()), "{info}");
    let gone = StoredVersion { id: versions[0].id.clone(), ..oldest.clone() };
    assert!(bucket.extend_lock(&gone, until, true).expect_err("it is gone").is_not_found());

    s3.allow(&json!({"Version": "2012-10-17", "Statement":
        [{"Effect": "Allow", "Action": ["s3:PutObject"], "Resource": ["arn:aws:s3:::vault/*"]}]}));
    let bucket = open(url);
    for (error, permission) in [
        (bucket.versions().err(), "s3:ListBucketVersions"),
        (bucket.default_retention().err(), "s3:GetBucketObjectLockConfiguration"),
        (bucket.extend_lock(oldest, until + DAY_MS, true).err(), "s3:PutObjectRetention"),
        (bucket.at(&versions, u64::MAX).digest("record").err(), "s3:GetObjectVersion"),
    ] {
        let error = error.expect(permission).to_string();
        assert!(error.contains(permission) && !error.contains("X-Amz"), "{error}");
    }
}

#[tests::second_tier]
fn scripted_store_gets_no_extra_request() {
    proto::tls::install_crypto_provider();
    let entry = |kind: &str, key: &str| {
        format!(
            "<{kind}><Key>{key}</Key><VersionId>v</VersionId><IsLatest>false</IsLatest>\
             <LastModified>1970-01-01T00:00:01.000Z</LastModified></{kind}>"
        )
    };
    let page = |next: &str, entries: &[String]| {
        format!(
            "<R><Name>b</Name>{}<IsTruncated>{}</IsTruncated><NextKeyMarker>{next}</NextKeyMarker>\
             <MaxKeys>2</MaxKeys><NextVersionIdMarker>v</NextVersionIdMarker></R>",
            entries.concat(),
            !next.is_empty()
        )
    };
    let rule = "<C><Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Years>1</Years>\
                <DefaultEventHold><Days>900</Days></DefaultEventHold></DefaultRetention></Rule></C>";
    // Each row has the end of the expected URL, and the response.
    let script = Arc::new(Mutex::new(vec![
        ("prefix=", 503, String::new()),
        ("prefix=", 200, page("a", &[entry("DeleteMarker", "a"), entry("Version", "a")])),
        ("key-marker=a&version-id-marker=v", 200, page("signs/1", &[entry("Version", "signs/1")])),
        ("key-marker=signs0", 200, page("", &[entry("Version", "z"), entry("DeleteMarker", "z")])),
        ("object-lock=", 200, rule.to_owned()),
        ("/z?retention=&versionId=v", 200, String::new()),
        ("/ignored", 200, String::new()),
        ("/unsupported", 501, String::new()),
        ("/small", 206, "ab".to_owned()),
        ("/small", 206, "ab".to_owned()),
        ("/empty", 416, "<Error><Code>InvalidRange</Code></Error>".to_owned()),
    ]));
    let (runtime, port, left) =
        (Runtime::new().expect("a runtime"), Port::reserve(), script.clone());
    let _server = runtime.block_on(serve(&port, move |request| {
        let (end, status, body) = lock(&script).remove(0);
        assert!(request.uri().to_string().ends_with(end), "{}", request.uri());
        let mut response = complete_response(status, body.clone());
        let length = body.len().to_string();
        for (name, value) in
            [("etag", "e"), ("content-range", "bytes 0-1/2"), ("content-length", &length)]
        {
            response.headers_mut().insert(name, value.parse().expect("a header"));
        }
        std::future::ready(Some(response))
    }));
    let settings = BucketSettings {
        url: "s3://b".to_owned(),
        endpoint: Some(format!("http://{}", port.address())),
        allow_http: true,
        options: BucketSettings::read_options("AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b")
            .expect("keys"),
        ..BucketSettings::default()
    };
    let bucket = Bucket::open(&settings, runtime.handle().clone()).expect("valid settings");
    let versions = bucket.versions().expect("listed");
    // All times are equal, so the order decides.
    let listed = bucket.at(&versions, 1000).list("").expect("listed");
    assert_eq!(listed.iter().map(|it| &it.name).collect::<Vec<_>>(), ["z"]);
    assert_eq!(bucket.at(&versions, 999).list("").expect("listed"), []);
    let expected = DefaultRetention { days: 365, is_compliance: false, has_event_hold: true };
    assert_eq!(bucket.default_retention().expect("read"), Some(expected));
    bucket.extend_lock(&versions[2], DAY_MS, false).expect("extended");
    assert!(!bucket.check_conditional_writes("ignored", vec![1]).expect("an answer"));
    let error = bucket.put_new("unsupported", vec![1]).expect_err("501").to_string();
    assert!(error.contains("does not support conditional writes"), "{error}");
    assert_eq!(bucket.digest("small").expect("read").1, 2);
    assert_eq!(bucket.read_range("small", 0, 4096).expect("read"), b"ab");
    assert_eq!(bucket.digest("empty").expect("read").1, 0);
    assert!(lock(&left).is_empty());
}
