//! The kinds of findings. bookie/docs/troubleshooting.md lists each with its remedy.

/// What a finding is about. Scripts rely on the name of a code, while the text of a finding may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// Bookies that have ledgers, or that takeovers need, are down.
    BookieDown,
    /// Bookies are down, without any effect.
    IdleBookieDown,
    /// Registered bookies have not responded.
    BookieUnresponsive,
    /// A bookie responds, but has not registered.
    BookieUnregistered,
    /// Another bookie has taken the address of a bookie.
    BookieReplaced,
    /// A bookie reports a problem of a data directory.
    BookieFault,
    /// A bookie is read-only, although no operator wants that.
    BookieReadOnly,
    /// A bookie is refilling a data directory.
    BookieRefilling,
    /// The cluster has no bookies.
    NoBookies,
    /// The cluster has fewer bookies than the default ensemble.
    TooFewBookies,
    /// Only some bookies of a group have a rack.
    RackMissing,
    /// Two rack labels differ only in case.
    RackLabelsDiffer,
    /// The clocks of the bookies disagree.
    ClockSkew,
    /// Running bookies are missing entries.
    ReplicasIncomplete,
    /// No bookie has shown a complete replica of a closed ledger, but nothing proves a loss.
    ReplicasUnverified,
    /// No bookie has some entries of a closed ledger.
    EntriesLost,
    /// Too few replicas of an open ledger are left to decide its end.
    LedgerUnrecoverable,
    /// Some entries have no complete replica on a running bookie.
    LedgerUnreadable,
    /// Too few bookies of open ledgers are running and writable to recover them.
    LedgerRecoveryBlocked,
    /// Open ledgers have no ack quorum, even with spare bookies.
    LedgerUnwritable,
    /// No new ensemble satisfies the rule of some open ledgers.
    LedgerCreationBlocked,
    /// The targets of some repairs have given them up.
    RepairFailing,
    /// Ledgers violate their placement rule.
    PlacementViolated,
    /// Ledgers could be placed better.
    PlacementImprovable,
    /// No ensemble satisfies the options of some logs.
    NotEnoughBookies,
    /// Takeovers need bookies that an operator has drained or made read-only.
    NeededBookieWithdrawn,
    /// Logs have reached the limit of segments.
    LogFull,
    /// A log approaches the limit of segments.
    LogNearlyFull,
    /// Retention is paused since a recovery or a restore.
    RetentionPaused,
    /// Retention policies cannot be enforced.
    RetentionNotEnforced,
    /// A record has waited too long for the archiver.
    ArchiveBehind,
    /// A restore from an archive is running or has stopped, and its logs refuse writers.
    RestoreUnfinished,
    /// A restore from an archive was interrupted, and its logs accept a takeover.
    RestoreInterrupted,
    /// No reachable member leads.
    NoLeader,
    /// A member has not responded.
    MemberUnreachable,
    /// A configured address belongs to no member.
    MemberNotJoined,
    /// A member is no voter, has no leader, or has not caught up.
    MemberNotReady,
    /// A member reports a problem, such as a nearly full disk.
    MemberFault,
    /// Bookies get no timely response from the metastore.
    MetastoreSlow,
    /// The metastore has exactly two voters.
    TwoVoters,
    /// A member's scheduled backups fail.
    BackupFailing,
    /// The metastore lacks changes that a bookie has seen.
    MetastoreRolledBack,
    /// The metastore was restored from a backup alone, and the bookies know more.
    RestoredFromBackup,
    /// Takeovers wait for bookies that have not registered since a recovery or restore.
    BookieMissingSinceRestore,
    /// A recovery of the metastore would leave a gap in some logs.
    RecoveryWouldLeaveGap,
    /// A daemon's certificate is due for renewal.
    CertificateExpiring,
    /// A daemon's certificate has expired.
    CertificateExpired,
    /// A daemon has rejected its new certificate.
    CertificateRejected,
}

impl Code {
    /// Returns the name in the JSON of `inkfast status`. A released name keeps its meaning.
    pub const fn name(self) -> &'static str {
        match self {
            Self::BookieDown => "bookie_down",
            Self::IdleBookieDown => "idle_bookie_down",
            Self::BookieUnresponsive => "bookie_unresponsive",
            Self::BookieUnregistered => "bookie_unregistered",
            Self::BookieReplaced => "bookie_replaced",
            Self::BookieFault => "bookie_fault",
            Self::BookieReadOnly => "bookie_read_only",
            Self::BookieRefilling => "bookie_refilling",
            Self::NoBookies => "no_bookies",
            Self::TooFewBookies => "too_few_bookies",
            Self::RackMissing => "rack_missing",
            Self::RackLabelsDiffer => "rack_labels_differ",
            Self::ClockSkew => "clock_skew",
            Self::ReplicasIncomplete => "replicas_incomplete",
            Self::ReplicasUnverified => "replicas_unverified",
            Self::EntriesLost => "entries_lost",
            Self::LedgerUnrecoverable => "ledger_unrecoverable",
            Self::LedgerUnreadable => "ledger_unreadable",
            Self::LedgerRecoveryBlocked => "ledger_recovery_blocked",
            Self::LedgerUnwritable => "ledger_unwritable",
            Self::LedgerCreationBlocked => "ledger_creation_blocked",
            Self::RepairFailing => "repair_failing",
            Self::PlacementViolated => "placement_violated",
            Self::PlacementImprovable => "placement_improvable",
            Self::NotEnoughBookies => "not_enough_bookies",
            Self::NeededBookieWithdrawn => "needed_bookie_withdrawn",
            Self::LogFull => "log_full",
            Self::LogNearlyFull => "log_nearly_full",
            Self::RetentionPaused => "retention_paused",
            Self::RetentionNotEnforced => "retention_not_enforced",
            Self::ArchiveBehind => "archive_behind",
            Self::RestoreUnfinished => "restore_unfinished",
            Self::RestoreInterrupted => "restore_interrupted",
            Self::NoLeader => "no_leader",
            Self::MemberUnreachable => "member_unreachable",
            Self::MemberNotJoined => "member_not_joined",
            Self::MemberNotReady => "member_not_ready",
            Self::MemberFault => "member_fault",
            Self::MetastoreSlow => "metastore_slow",
            Self::TwoVoters => "two_voters",
            Self::BackupFailing => "backup_failing",
            Self::MetastoreRolledBack => "metastore_rolled_back",
            Self::RestoredFromBackup => "restored_from_backup",
            Self::BookieMissingSinceRestore => "bookie_missing_since_restore",
            Self::RecoveryWouldLeaveGap => "recovery_would_leave_gap",
            Self::CertificateExpiring => "certificate_expiring",
            Self::CertificateExpired => "certificate_expired",
            Self::CertificateRejected => "certificate_rejected",
        }
    }
}
