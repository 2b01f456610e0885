//! Tests the questions that people ask in a security incident: `find --content`, and the contents
//! and summaries in `changes` and `history`.

use std::collections::BTreeSet;

use proto_types::Code;
use serde_json::{Value, json};
use tests::{Agent, Fleet, text};

use super::changes::{run_human_output, run_json_output};
use crate::kubernetes::shell::{KubeShell, assert_mentions};

/// Returns the path, field, first and last backup number of each match, and whether it has ended.
fn periods(found: &Value) -> BTreeSet<(String, String, usize, usize, bool)> {
    let string = |value: &Value| value.as_str().unwrap().to_owned();
    let number = |value: &Value| string(value).split_once('@').unwrap().1.parse().unwrap();
    let mut all = BTreeSet::new();
    for item in found["items"].as_array().unwrap() {
        all.extend(item["matches"].as_array().unwrap().iter().map(|it| {
            let [first, last] = [&it["first_point"], &it["last_point"]].map(number);
            (string(&item["path"]), string(&it["field"]), first, last, it["ended"].is_string())
        }));
    }
    all
}

/// Searches secret values for a text that contains `hunter`, which must not be printed.
pub(super) async fn find_secret(
    agent: &Agent,
    input: &str,
) -> BTreeSet<(String, String, usize, usize, bool)> {
    let (kek, file) = (agent.kek(), agent.directory().join("leaked"));
    std::fs::write(&file, input).unwrap();
    let flags = ["--content", "-", "--include-secrets", "--kek", text(&kek)];
    let mut search =
        agent.cli.command(&[&["find", "--cluster", &agent.cluster], &flags[..]].concat());
    search.stdin(std::fs::File::open(file).unwrap());
    let output = tokio::process::Command::from(search).output().await.unwrap();
    assert!(!format!("{output:?}").contains("hunter"), "{output:?}");
    periods(&serde_json::from_slice(&output.stdout).unwrap())
}

#[tests::simulated]
async fn find_content_reports_exactly_the_periods_with_the_text() {
    let fleet = Fleet::start_single().await;
    let agent = Agent::enroll_labeled(&fleet, "dock", &fleet.scratch("dock"), &[]).await;
    std::fs::write(agent.source.join("binary"), b"\0nginx").unwrap();
    let (mut random, mut expected) = (fastrand::Rng::with_seed(7), BTreeSet::new());
    let mut since = [None; 4];
    for number in 1..=12 {
        for (file, since) in since.iter_mut().enumerate() {
            let (path, choice) = (agent.source.join(file.to_string()), random.usize(..4));
            match ["image: NGINX", "again\nimage: NGINX", "caddy"].get(choice) {
                Some(content) => std::fs::write(path, content).unwrap(),
                None => drop(std::fs::remove_file(path)),
            }
            if choice < 2 {
                since.get_or_insert(number);
            } else if let Some(first) = since.take() {
                expected.insert((file.to_string(), "content".to_owned(), first, number - 1, true));
            }
        }
        assert_eq!(agent.backup().await, number as u64);
    }
    for (file, first) in since.iter().enumerate() {
        expected.extend(first.map(|it| (file.to_string(), "content".to_owned(), it, 12, false)));
    }
    let found = run_json_output(&[&agent], &["find", "--content", "Nginx"]).await;
    assert_eq!(periods(&found), expected);
    assert_mentions(&found["clusters"][0]["notes"], &["did not search 1 item", "binary"]);
    let history = run_json_output(&[&agent], &["history", "dock", "binary"]).await;
    assert_eq!(history["items"][0]["path"], "binary");

    for (flags, code, message) in [
        ("nginx", Code::NothingMatches, "only names were searched"),
        ("--content absent", Code::NothingMatches, "--include-secrets"),
        ("--content hunter2 --include-secrets", Code::InvalidArgument, "standard input"),
    ] {
        let arguments: Vec<&str> = ["find"].into_iter().chain(flags.split(' ')).collect();
        let output = run_human_output(&[&agent], &arguments).await;
        assert_eq!(output.exit, i32::from(code.exit_code()), "{flags}");
        assert_mentions(output.stderr.replace('\n', " "), &[message]);
    }
}

#[tests::second_tier]
async fn kubernetes_past_answers_the_questions_of_a_security_incident() {
    let name = "kubernetes_past_answers_the_questions_of_a_security_incident";
    let Some(shell) = KubeShell::start(name, &[]).await else { return };
    let agent = &shell.agent;
    shell.write("chart/Chart.yaml", "{apiVersion: v2, name: web, version: 1.0.0}");
    let deployment = "{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {selector: {matchLabels: {a: b}}, \
        template: {metadata: {labels: {a: b}}, spec: {containers: [{name: main, image: '{{ .Values.image }}'}]}}}}";
    shell.write("chart/templates/web.yaml", deployment);
    let install = "helm4 install web chart -n shop --set image=nginx:1.26,password=hunter2-2026
        kubectl create secret generic db --from-literal password=hunter2-2026
        kubectl create secret docker-registry pull --docker-username u --docker-password hunter2-2026
        echo hunter2-2026 hunter2-2026 | gzip >packed
        kubectl create secret generic packed --from-file packed
        kubectl create cronjob report --image nginx:1.26 --schedule '0 * * * *'";
    shell.run(install).await;
    let first = agent.backup().await as usize;
    let change = "helm4 upgrade web chart -n shop --set image=nginx:1.27
        kubectl patch secret db -p '{\"stringData\": {\"password\": \"hunter2-2027\"}}'
        kubectl create rolebinding backdoor --clusterrole cluster-admin --user mallory
        kubectl create secret generic added --from-literal token=hunter2-new
        kubectl delete cronjob report";
    shell.run(change).await;
    let last = agent.backup().await as usize;

    let run = async |arguments: &str| {
        let arguments: Vec<&str> =
            arguments.split(' ').chain(["--cluster", &agent.cluster]).collect();
        let output = run_human_output(&[agent], &arguments).await.success().stdout;
        assert!(!output.contains("hunter2") && !output.contains("aHVudGVyM"), "{output}");
        output
    };
    let images = run("find --content nginx:1.2 --kind deploy").await;
    assert_mentions(
        images,
        &[
            "spec.template.spec.containers[main].image",
            "nginx:1.26",
            "nginx:1.27",
            "still present",
            "sidecars",
        ],
    );
    let find = ["find", "--cluster", &agent.cluster, "--content"];
    let old = periods(&run_json_output(&[agent], &[&find[..], &["nginx:1.26"]].concat()).await);
    let old: Vec<_> = old.iter().map(|it| (it.0.as_str(), it.2, it.3, it.4)).collect();
    let ended = |path| (path, first, first, true);
    assert_eq!(old, ["apps/Deployment/shop/web", "batch/CronJob/shop/report"].map(ended));

    let reveals = async || {
        let events = agent.cli.json(&["audit", "list", &agent.cluster, "--limit", "0"]).await;
        events.as_array().unwrap().iter().filter(|it| it["act"] == "reveal-secret").count()
    };
    let public = run_human_output(&[agent], &[&find[..], &["hunter2"]].concat()).await;
    assert_eq!((public.exit, reveals().await), (Code::NothingMatches.exit_code().into(), 0));
    let leaks = find_secret(agent, "\u{feff}hunter2-2026\r\n").await;
    assert_eq!(
        json!(leaks),
        json!([
            ["core/Secret/shop/db", "data.password", first, first, true],
            ["core/Secret/shop/packed", "data.packed", first, last, false],
            ["core/Secret/shop/pull", "data[\".dockerconfigjson\"]", first, last, false],
            [
                "core/Secret/shop/sh.helm.release.v1.web.v1",
                "data.release.config.password",
                first,
                last,
                false
            ],
        ])
    );
    assert_eq!(reveals().await, 1);
    assert!(find_secret(agent, "hunter2-2026\nand another line\n").await.is_empty());

    let feed = run("changes").await;
    let upgrade = feed.split("\n\n").find(|group| group.contains("nginx:1.27")).unwrap();
    assert_mentions(upgrade, &["Helm release web: revision 2"]);
    assert!(!feed.contains("sh.helm.release") && !feed.contains("mallory"), "{feed}");
    let subject = r#"+ subjects[mallory].name: "mallory""#;
    let contents = [subject, r#"- spec.schedule: "0 * * * *""#, "+ data.token: (hidden)"];
    assert_mentions(run("changes --no-truncate").await, &contents);
    assert_mentions(run("history rolebinding/backdoor").await, &[subject]);
    assert_mentions(run("history cronjob/report").await, &["+ spec.schedule", contents[1]]);
    for flags in ["--deleted", "--kind cj", "--name repo"] {
        let filtered = run(&format!("changes {flags}")).await;
        assert_mentions(filtered, &["- batch/CronJob/shop/report", "1 change in 1 group"]);
    }

    // The deletion of a namespace is one row, with a command that restores it.
    shell.run("kubectl delete namespace shop --wait=false").await;
    agent.backup().await;
    shell.run("kubectl delete deploy/web").await;
    agent.backup().await;
    let feed = run("changes").await;
    let found = run("find namespace/shop --deleted").await;
    let command = found.lines().find(|it| it.contains("strongroom restore")).unwrap().trim();
    assert_mentions(command, &["--deleted --since", "--namespace shop"]);
    assert_mentions(&feed, &["namespace shop was deleted with", command]);
    let history = ["history", &agent.cluster, "namespace/shop"];
    assert_mentions(run_json_output(&[agent], &history).await, &[command]);
    assert!(!run("changes --no-truncate").await.contains("extended attribute"));
}
