//! Pools whose VMs don't run: these tests need no KVM. One program for all, since each links everything that it uses.

mod access;
mod alerts;
mod api;
mod appliances;
mod bridge;
mod copies;
mod cut_off;
mod damage;
mod exports;
mod govern;
mod joining;
mod resyncs;
mod scrub;
mod snapshots;
mod thin;
mod unreadable;
mod volumes;
mod web_console;
