//! Tests of the gRPC list APIs: pagination, filters, ordering, lookup by name or ID, and writes
//! without a write ID.

use std::collections::HashMap;

use futures::{StreamExt, TryStreamExt};
use proto::identity::Role;
use proto::v1;
use proto::v1::acts_client::ActsClient;
use proto::v1::enrolment_client::EnrolmentClient;
use proto::v1::keys_client::KeysClient;
use proto_types::Code;
use tests::protocol::client::assert_refused;
use tests::protocol::test_bundles::TestFileContent;
use tests::{BootstrappedFleet, Cli, Fleet, GrpcResultExt, RawCluster, TestPrincipal};

use crate::access::enroll::loopback;

fn term(key: &str, value: &str) -> Vec<v1::LabelTerm> {
    vec![v1::LabelTerm { key: key.to_owned(), values: vec![value.to_owned()], negated: false }]
}

/// Builds a registration request without a write ID.
fn registration(name: &str, labels: HashMap<String, String>) -> v1::RegisterClusterRequest {
    let signing_key = vec![1; 32].into();
    v1::RegisterClusterRequest { name: name.to_owned(), signing_key, labels, ..Default::default() }
}

/// With maximum-size labels, a few thousand clusters take as much space as ten thousand typical
/// ones.
#[tests::simulated(second_tier)]
async fn grpc_lists_handle_fleet_larger_than_one_message() {
    const CLUSTERS: usize = 2200;
    let fleet = BootstrappedFleet::bootstrap(loopback(1)).await;
    let (admin, address) = (TestPrincipal::from_files(&fleet.admin()), fleet.hosts[0].address());
    let client = admin.fleet(address);
    let registered = futures::stream::iter(0..CLUSTERS).map(|n| {
        let (mut client, labels) = (client.clone(), [("note".to_owned(), "x".repeat(2000))].into());
        async move { client.register_cluster(registration(&format!("c{n:04}"), labels)).await }
    });
    registered
        .buffer_unordered(32)
        .try_for_each(async |_| Ok(()))
        .await
        .expect("all are registered");

    let whole = client.clone().get_status(v1::GetStatusRequest::default()).await.answer();
    assert_refused("all at once", whole, Code::TooLarge, &[]);
    // An older client that does not paginate still gets everything if it accepts large messages.
    let mut older = client.clone().max_decoding_message_size(64 << 20);
    let whole = older.get_status(v1::GetStatusRequest::default()).await.answer().expect("a status");
    let all =
        older.list_clusters(v1::ListClustersRequest::default()).await.answer().expect("a list");
    assert_eq!((whole.clusters.len(), all.clusters.len()), (CLUSTERS, CLUSTERS));
    assert!(all.clusters.is_sorted_by_key(|cluster| &cluster.cluster_id));

    let ids = |rows: &serde_json::Value, place: &str| -> Vec<String> {
        let rows = rows.as_array().expect("a list").iter();
        rows.map(|row| row.pointer(place).and_then(|id| id.as_str()).expect("an id").to_owned())
            .collect()
    };
    let expected: Vec<String> =
        all.clusters.iter().map(|row| hex::encode(&row.cluster_id)).collect();
    assert!(ids(&fleet.json(0, &["status"]).await["clusters"], "/cluster/cluster_id") == expected);
    assert!(ids(&fleet.json(0, &["cluster", "list"]).await, "/cluster_id") == expected);
    for verb in [&["key", "status"][..], &["finding", "list"], &["cluster", "enroll", "one-more"]] {
        let _ = fleet.run_as_admin(0, verb).await.success();
    }
    let screen =
        Cli::finish(Cli::with_user_dir(&fleet.user_dir()).table_command(&["status"])).await;
    let screen = screen.success().stdout;
    assert!(
        crate::cli::status::summary(&screen).starts_with("2200 of 2200 ")
            && screen.lines().count() < 60,
        "{screen}"
    );
}

#[tests::simulated(second_tier)]
async fn grpc_lists_support_filters_ordering_names_and_ids() {
    let fleet = Fleet::start().await;
    let (address, admin, cli) = (fleet.address(1), fleet.user(Role::Admin), fleet.admin_cli());
    let mut client = admin.fleet(&address);
    let mut quay = RawCluster::register(&fleet, "quay").await;
    let mut harbour = RawCluster::register(&fleet, "harbour").await;
    let prod = HashMap::from([("env".to_owned(), "prod".to_owned())]);
    client
        .register_cluster(registration("pier", prod))
        .await
        .answer()
        .expect("no write id is needed");
    cli.json(&["cluster", "label", &quay.id.to_string(), "env=prod"]).await;
    quay.backup(
        &address,
        &[TestFileContent::file("a", &tests::faults::crash_points::noise(50_000, 1))],
    )
    .await;
    harbour.backup(&address, &[TestFileContent::file("a", b"1")]).await;
    let last = harbour.backup(&address, &[TestFileContent::file("a", b"2")]).await;

    use v1::ClusterOrder::{Largest, Name, OldestProved};
    let by = |order: v1::ClusterOrder| v1::ListClusterStatusesRequest {
        order: order.into(),
        page_size: 1,
        ..Default::default()
    };
    let since = last.committed_ms;
    for (mut request, expected) in [
        (by(Name), &["harbour", "pier", "quay"][..]),
        (by(OldestProved), &["pier", "quay", "harbour"]),
        (by(Largest), &["quay", "harbour", "pier"]),
        (
            v1::ListClusterStatusesRequest { selector: term("env", "prod"), ..by(Name) },
            &["pier", "quay"],
        ),
        (
            v1::ListClusterStatusesRequest { not_proved_since_ms: since, ..by(Name) },
            &["pier", "quay"],
        ),
        (v1::ListClusterStatusesRequest { cluster: quay.id.to_string(), ..by(Name) }, &["quay"]),
    ] {
        for (at, name) in expected.iter().enumerate() {
            // Fetch each page from a different coordinator.
            let mut client = admin.fleet(&fleet.address(at as u64 + 1));
            let page =
                client.list_cluster_statuses(request.clone()).await.answer().expect("a page");
            let names = page.clusters.iter().flat_map(|row| &row.cluster).map(|row| &*row.name);
            assert_eq!(names.collect::<Vec<_>>(), [*name], "{request:?}");
            assert_eq!(page.total_size, Some(expected.len() as u64));
            request.page_token = page.next_page_token;
        }
        assert_eq!(request.page_token, "");
    }
    let page_token =
        client.list_cluster_statuses(by(Name)).await.answer().expect("a page").next_page_token;
    for (request, part) in [
        (v1::ListClusterStatusesRequest { page_token, ..by(Largest) }, "page_token"),
        (v1::ListClusterStatusesRequest { order: 99, ..by(Name) }, "order"),
    ] {
        let refused = client.list_cluster_statuses(request).await.answer();
        assert_refused(part, refused, Code::InvalidArgument, &[part]);
    }

    let any = v1::ListPointsRequest { page_size: 1, ..Default::default() };
    for (mut request, expected) in [
        (v1::ListPointsRequest { oldest_first: true, ..any.clone() }, "quay@1 harbour@1 harbour@2"),
        (v1::ListPointsRequest { selector: term("env", "prod"), ..any.clone() }, "quay@1"),
        (v1::ListPointsRequest { since_ms: since, proved_only: true, ..any.clone() }, "harbour@2"),
        (v1::ListPointsRequest { until_ms: since - 1, ..any.clone() }, "harbour@1 quay@1"),
        (v1::ListPointsRequest { cluster_name: quay.id.to_string(), ..any.clone() }, "quay@1"),
    ] {
        let mut names = Vec::new();
        while names.is_empty() || !request.page_token.is_empty() {
            let page = admin
                .catalog(&address)
                .list_points(request.clone())
                .await
                .answer()
                .expect("a page");
            names.push(format!("{}@{}", page.points[0].cluster_name, page.points[0].sequence));
            request.page_token = page.next_page_token;
        }
        assert_eq!(names.join(" "), expected, "{request:?}");
    }

    let mut changes = ActsClient::new(admin.channel(&address));
    for (cluster_name, sequence) in
        [(harbour.id.to_string(), 1), ("harbour".into(), 2), ("quay".into(), 1)]
    {
        let until_ms = tests::env().clock.now().as_millis() + 3_600_000;
        let hold = v1::HoldPointRequest { write_id: None, cluster_name, sequence, until_ms };
        changes.hold_point(hold).await.answer().expect("it is held");
    }
    let mut request =
        v1::ListHoldsRequest { cluster: "harbour".into(), page_size: 1, ..Default::default() };
    for sequence in [1, 2] {
        let page = changes.list_holds(request.clone()).await.answer().expect("a page");
        assert_eq!(
            (page.holds[0].sequence, page.holds.len(), page.total_size),
            (sequence, 1, Some(2))
        );
        request.page_token = page.next_page_token;
    }
    let request = v1::GetKeyStatusRequest {
        selector: term("env", "prod"),
        page_size: 1,
        ..Default::default()
    };
    let keys = KeysClient::new(admin.channel(&address))
        .get_key_status(request)
        .await
        .answer()
        .expect("keys");
    assert_eq!((keys.clusters.len(), keys.total_size), (1, Some(2)));
    let mut enrollment = EnrolmentClient::new(admin.channel(&address));
    for cluster in [quay.id.to_string(), "pier".to_owned()] {
        let request = v1::RevokeRequest { cluster, ..Default::default() };
        enrollment.revoke(request).await.answer().expect("it is revoked");
    }
    let request = v1::ListEnrolmentsRequest {
        selector: term("env", "prod"),
        page_size: 1,
        ..Default::default()
    };
    let page = enrollment.list_enrolments(request).await.answer().expect("a page");
    assert_eq!((page.parties.len(), page.total_size), (1, Some(2)));

    check_finding_filters(&fleet, &admin, &harbour).await;
    let by_name = |name: &str| v1::TransferLeaderRequest { node_name: name.to_owned(), node_id: 0 };
    let refused = client.transfer_leader(by_name("nobody")).await.answer();
    assert_refused("an unknown name", refused, Code::InvalidArgument, &["nobody"]);
    let other = Fleet::others(fleet.leader().await)[0];
    client
        .transfer_leader(by_name(&format!("coordinator-{other}")))
        .await
        .answer()
        .expect("it leads");
    assert_eq!(fleet.leader().await, other);

    // A name that equals another cluster's ID is rejected as ambiguous.
    client
        .register_cluster(registration(&quay.id.to_string(), HashMap::new()))
        .await
        .answer()
        .expect("a name");
    let request =
        v1::RequestActRequest { delete_cluster: quay.id.to_string(), ..Default::default() };
    let refused = changes.request_act(request).await.answer();
    assert_refused("both", refused, Code::InvalidArgument, &[&quay.id.to_string(), "quay"]);
}

async fn check_finding_filters(fleet: &Fleet, admin: &TestPrincipal, harbour: &RawCluster) {
    let address = fleet.address(1);
    let raised =
        [("a", v1::Severity::Info), ("b", v1::Severity::Critical), ("c", v1::Severity::Warning)];
    let raised = raised.map(|(kind, severity)| v1::Finding {
        kind: kind.to_owned(),
        severity: severity.into(),
        message: "so".to_owned(),
        remedy: "look".to_owned(),
        ..Default::default()
    });
    let report = v1::ReportFindingsRequest {
        raise: raised.into(),
        epoch: harbour.epoch,
        ..Default::default()
    };
    harbour.party.backup(&address).report_findings(report).await.answer().expect("they stand");
    let kinds = async |request| {
        let page = admin.fleet(&address).list_findings(request).await.answer().expect("a page");
        page.findings.into_iter().map(|finding| finding.kind).collect::<String>()
    };
    let of = v1::ListFindingsRequest { cluster: "harbour".to_owned(), ..Default::default() };
    assert_eq!(kinds(of.clone()).await, "abc");
    assert_eq!(kinds(v1::ListFindingsRequest { worst_first: true, ..of.clone() }).await, "bca");
    let severity_min = v1::Severity::Warning.into();
    assert_eq!(kinds(v1::ListFindingsRequest { severity_min, ..of.clone() }).await, "bc");
    assert_eq!(kinds(v1::ListFindingsRequest { kind: "c".to_owned(), ..of.clone() }).await, "c");
    let clear = v1::ClearFindingRequest {
        cluster: "harbour".into(),
        kind: "b".into(),
        ..Default::default()
    };
    admin.fleet(&address).clear_finding(clear).await.answer().expect("it is cleared");
    assert_eq!(kinds(of).await, "ac");
}
