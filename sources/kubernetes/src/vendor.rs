//! Vendor presets: the objects that make up a known controller, and those that a fresh installation
//! creates.

/// The object patterns of a vendor's controller in one namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VendorPreset {
    pub(crate) objects: Vec<String>,
    pub(crate) defaults: Vec<String>,
    pub(crate) init_config: String,
    pub(crate) key_secret: String,
}

/// Names from NeuVector's Helm chart: the controller Deployment, its pod labels and the store
/// Secret.
pub const NEUVECTOR_WORKLOAD: &str = "neuvector-controller-pod";
pub const NEUVECTOR_LABELS: &str = "app=neuvector-controller-pod";
pub(crate) const NEUVECTOR_STORE_SECRET: &str = neuvector_format::SECRET_NAME;

/// Names of the supported vendors.
pub(crate) const KNOWN: [&str; 1] = ["neuvector"];

/// Returns the preset for a vendor's controller in a namespace.
pub(crate) fn vendor(name: &str, namespace: &str) -> Option<VendorPreset> {
    let secret = |name: &str| format!("core/Secret/{namespace}/{name}");
    let map = |name: &str| format!("core/ConfigMap/{namespace}/{name}");
    match name {
        // The controller creates its store Secret if it is missing, and the chart installs the
        // initial configuration. Users create everything else.
        "neuvector" => Some(VendorPreset {
            objects: vec![
                "neuvector.com/**".to_owned(),
                secret(NEUVECTOR_STORE_SECRET),
                secret("neuvector-init"),
                map("neuvector-init"),
                map("neuvector-custom-rules"),
            ],
            defaults: vec![
                secret(NEUVECTOR_STORE_SECRET),
                secret("neuvector-init"),
                map("neuvector-init"),
            ],
            init_config: map("neuvector-init"),
            key_secret: secret(NEUVECTOR_STORE_SECRET),
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_vendors_are_known_by_name() {
        for name in KNOWN {
            let found = vendor(name, "nv").unwrap();
            assert!(found.defaults.iter().all(|default| found.objects.contains(default)));
        }
        let found = vendor("neuvector", "nv").unwrap();
        let defaults = [
            "core/Secret/nv/neuvector-store-secret",
            "core/Secret/nv/neuvector-init",
            "core/ConfigMap/nv/neuvector-init",
        ];
        assert_eq!(found.defaults, defaults);
        assert_eq!(vendor("somebody", "nv"), None);
    }
}
