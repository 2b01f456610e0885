//! A namespace is deleted, and the user does not know when.

use super::installation::{Installation, recommended};
use super::kubectl::{CONTENTS, apply, deploy_shop};

const RESTORE: &str = "strongroom restore harbour --to-kubernetes -n shop";

/// Runs a command in a pseudo-terminal and types an answer. Returns the exit code and the screen.
async fn answer(site: &Installation, command: &str, answer: &str) -> (i32, String) {
    let line = format!("SHELL=/bin/sh NO_COLOR=1 script -qec '{command}' /dev/null <<< {answer}");
    let done = site.try_run(&line).await;
    (done.exit, done.stdout)
}

/// Deletes the namespace, and returns the last backup from before.
async fn delete_shop(site: &Installation) -> u64 {
    let before = site.back_up().await;
    site.run("kubectl delete namespace shop").await;
    site.back_up().await;
    before
}

#[tests::second_tier]
async fn incident_namespace_restored_from_before_deletion() {
    let test = "incident_namespace_restored_from_before_deletion";
    let Some((site, before)) = deploy_shop(test).await else { return };
    site.run("kubectl label -n shop configmap/web secret/web 'tier=front'").await;
    delete_shop(&site).await;

    // Without a terminal, and with JSON output, nothing is offered.
    let refused = site.try_run(&format!("{RESTORE} --exclude 'no such*' <<< y")).await;
    assert_eq!(refused.exit, 5, "{}{}", refused.stdout, refused.stderr);
    let command = recommended(refused.stderr.rsplit("help: ").next().unwrap(), "restore");
    assert!(command.contains("--exclude 'no such*'"), "{command}");
    assert!(command.contains("harbour --deleted --since"), "{command}");
    for (flags, typed) in [(" -o json", "1"), ("", "n")] {
        let (exit, screen) = answer(&site, &format!("{RESTORE}{flags}"), typed).await;
        assert_eq!((exit, screen.contains("Enter a number")), (5, flags.is_empty()), "{screen}");
    }
    assert_ne!(site.try_run("kubectl get namespace shop").await.exit, 0);
    for selection in ["secret/db cm/api -n shop", "--to-kubernetes -l tier=front"] {
        let preview = format!("strongroom restore harbour {selection} --dry-run");
        let refused = site.try_run(&preview).await;
        assert!(refused.stderr.contains("--deleted --since"), "{}", refused.stderr);
        site.run(&format!("{preview} --at before-deletion")).await;
    }
    site.run(&command).await;
    assert_eq!(site.run(CONTENTS).await, before);
    // The first deletion counts as undone only once a backup has the restored contents.
    site.back_up().await;

    // The second time, the user accepts the offer, and gets the edit from in between.
    site.run("kubectl patch -n shop configmap/web -p '{\"data\": {\"added\": \"later\"}}'").await;
    let edited = site.run(CONTENTS).await;
    let last = delete_shop(&site).await;
    let (exit, screen) = answer(&site, RESTORE, "1").await;
    assert_eq!(exit, 0, "after backup {last}: {screen}");
    assert_eq!(site.run(CONTENTS).await, edited);

    // The third time, a GitOps controller recreates the namespace with other contents.
    delete_shop(&site).await;
    site.run(&apply("defaults")).await;
    site.back_up().await;
    site.run(&format!("{RESTORE} --at before-deletion --on-conflict overwrite")).await;
    assert_eq!(site.run(CONTENTS).await, edited);
}
