//! Defines the findings (problems reported to users) for directory sources: symbolic links to
//! outside targets, unreadable extended attributes and skipped special files.

proto_types::finding_kinds! {
    /// Symlinks point outside all sources. Backups contain the links but not their targets.
    LINKS_OUTSIDE = "source-links-outside", Warning, ByItself,
        "add a source that contains the link targets, or exclude the links. skipped.txt in the \
         agent's state_dir lists them";
    /// Files were backed up without their extended attributes, which could not be read. The backup is
    /// incomplete.
    ATTRIBUTES_UNREADABLE = "source-attributes-unreadable", Warning, ByItself,
        "give the agent's user permission to read the attributes. skipped.txt in the agent's \
         state_dir lists the files";
    /// FIFOs, sockets or devices were skipped because they cannot be backed up.
    SPECIAL_FILE = "source-special-file", Info, ByItself,
        "exclude the files to clear this finding. skipped.txt in the agent's state_dir lists them";
}
