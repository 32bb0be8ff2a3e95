//! Tests of clusters with real Postgres, etcd, HAProxy and Patroni, one file per subject.
//! `cargo test-clusters` runs them.
//! They are one program, so that tests can share clusters (`matriarch_chaos::StandingCluster`) and run side by side.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a panic is a failed test, in its helpers too"
)]

use matriarch_chaos::cluster::hosts::HostKind;
use matriarch_chaos::{Spec, StandingCluster};

use crate::common::{backups, divergence, requirements, succession};

// Tests start in the order of their names, and the longest must not start last.
#[path = "symptoms.rs"]
mod all_symptoms;
mod applications;
mod approvals;
mod archive;
mod backup_drills;
mod backup_faults;
mod backup_from_replica;
mod backup_mount_point;
mod backup_repositories;
mod backup_restores;
mod backup_s3;
mod backup_settings;
mod blocked_replay;
mod bootstrap;
mod catch_up;
mod cgroup;
mod changes;
#[path = "../common/mod.rs"]
mod common;
mod config;
mod config_errors;
mod cpu_starvation;
mod ctl_json;
mod custom_methods;
mod data_dir_copies;
mod database_users;
mod deleted_data_dir;
mod difficult;
mod disks;
mod doctor;
mod drill;
mod embedded;
mod embedded_members;
mod events;
mod failover;
mod failover_slots;
mod failsafe;
mod fake_programs;
mod fencer;
mod fencer_firewall;
mod fencing;
mod first_process;
mod fitness;
mod generate_config;
mod harness;
mod hooks;
mod idle_postgres;
mod lasting_problems;
mod lease_firewall;
mod logins;
mod lost_store_replies;
mod majors;
mod members;
mod migration;
mod monitor;
mod openapi;
mod partner_cluster;
mod patronictl;
mod pause;
mod pgbouncer;
mod pgbouncer_failures;
mod quarantine;
mod quorum_votes;
mod recorder;
mod refused_members;
mod rejoin;
mod remote_fencing;
mod removal_checks;
mod replaced_data_dir;
mod rest;
mod rest_without_login;
mod restart_reinit;
mod role_settings;
mod schedules;
mod services;
mod sessions;
mod shards;
mod sick_leader;
mod silent_leader;
mod single_node;
mod sites;
mod slots;
mod smoke_test;
mod snapshots;
mod standby_cluster;
mod status_page;
mod store_keys;
mod store_migration;
mod store_rollback;
mod switchover;
mod synchronous;
mod tablespaces;
mod takeover;
mod timeline_switch;
mod tls;
mod top;
mod ttl_change;
mod upgrade;
mod upstream;
mod wait_for_store;
mod watchdog;
mod with_patroni;

/// The standing clusters that many tests share. A file has its own kind if only its tests need that.
static ONE: StandingCluster = StandingCluster::new(|| Spec::generated(1));
/// With a witness.
static TWO: StandingCluster = StandingCluster::new(|| Spec::generated(2));
static THREE: StandingCluster = StandingCluster::new(|| Spec::generated(3));
static IN_NAMESPACES: StandingCluster =
    StandingCluster::new(|| Spec::generated(3).with_hosts(HostKind::Namespaces));
static ON_ETCD: StandingCluster =
    StandingCluster::new(|| Spec::generated(3).on_etcd("the store outlives most nodes, or fails alone"));
/// For parity, and for tests in which the lease must run out, or commits must not wait.
static LIKE_PATRONI: StandingCluster = StandingCluster::new(|| Spec::like_patroni(3));
