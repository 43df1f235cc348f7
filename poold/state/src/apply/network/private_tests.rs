//! Tests of routers, NIC options and rule sets, also under limited roles.

use crate::command::{
    AutomaticSubnet, CreateNetwork, FirewallCommand, HostCommand, NetworkCommand, NewExit, PrivateChange,
    PrivateCommand, RuleSetChange, SetNetwork, UserCommand,
};
use crate::explain::firewall::{Endpoint, explain};
use crate::state::{Ipv6Mode, NetworkAddressing, NetworkLink, NicSpec, Role, Router};
use crate::{Command, Entry, fixture::Pool};
use types::traffic::{Direction, TCP, format_all};
use types::{NetworkId, VmId, firewall::FirewallRule, labels::parse_pairs, nic::NicOptions};

/// Returns a pool with the operators `ops`, `red` and `blue`, of whom the last two are limited to their team.
fn pool() -> Pool {
    let mut pool = Pool::new(3);
    for (key, name, scope) in [(1, "ops", ""), (2, "red", "team=red"), (3, "blue", "team=blue")] {
        pool.accept(
            UserCommand::CreateUser {
                name: name.into(),
                role: Role::Operator,
                key_hash: [key; 32],
                scope: parse_pairs(scope).unwrap(),
            }
            .into(),
        );
    }
    pool
}

/// Applies a user's command, and returns the ID of what it creates or the reason for its rejection.
fn run(pool: &mut Pool, user: &str, command: impl Into<Command>) -> Result<u64, &'static str> {
    let entry = Entry { principal: format!("user-{user}"), ..pool.entry(command.into()) };
    pool.apply_entry(&entry).map(|_| pool.state.revision).map_err(|it| it.reason_code())
}

fn settings(name: &str, link: NetworkLink, subnet: &str) -> CreateNetwork {
    CreateNetwork {
        name: name.into(),
        link,
        addressing: subnet.parse().ok().map(NetworkAddressing::of),
        ipv6: Ipv6Mode::default(),
    }
}

fn private(pool: &mut Pool, user: &str, name: &str) -> NetworkId {
    let create = Box::new(settings(name, NetworkLink::Private, "10.8.0.0/24"));
    NetworkId(
        run(
            pool,
            user,
            NetworkCommand::CreatePrivate {
                create,
                automatic: AutomaticSubnet::default(),
                change: PrivateChange::default(),
            },
        )
        .unwrap(),
    )
}

fn lan(pool: &mut Pool) -> NetworkId {
    let mut create = settings("lan", NetworkLink::Bridge { bridge: "br0".into() }, "10.7.0.0/24");
    create.addressing.as_mut().unwrap().range = "10.7.0.8-20".parse().ok();
    assert_eq!(run(pool, "red", NetworkCommand::CreateNetwork(create.clone())), Err("OUTSIDE_SELECTOR"));
    NetworkId(run(pool, "ops", NetworkCommand::CreateNetwork(create)).unwrap())
}

fn set_exit(network: NetworkId, exit: NewExit) -> NetworkCommand {
    NetworkCommand::SetPrivate {
        set: Box::new(SetNetwork::of(network)),
        change: PrivateChange { exit: Some(exit), ..Default::default() },
    }
}

/// Creates a VM with one NIC and one option.
fn vm(pool: &mut Pool, user: &str, network: NetworkId, option: &str) -> Result<VmId, &'static str> {
    let command = pool.create_vm_with(&format!("v{}", pool.state.revision), |spec| {
        let mut nic = NicSpec::on(network);
        match option.split_once('=').unwrap_or_default() {
            ("ip", ip) => (nic.ip, nic.options.fixed_ip) = (ip.parse().ok(), true),
            ("also", prefix) => nic.options.also.push(prefix.parse().unwrap()),
            ("forward", ports) => nic.options.forwards.push(ports.parse().unwrap()),
            ("alias", name) => nic.options.aliases.push(name.into()),
            ("firewall", name) => spec.firewall = [name.into()].into(),
            (key, _) => nic.options.guard_off = key == "guard",
        }
        spec.nics.push(nic);
    });
    run(pool, user, command).map(VmId)
}

pub(crate) fn rule_set(name: &str, inbound: &str, selector: &str) -> FirewallCommand {
    let inbound = Some(vec![FirewallRule::parse(Direction::In, inbound).unwrap()]);
    FirewallCommand::CreateRuleSet(RuleSetChange {
        name: name.into(),
        inbound,
        outbound: None,
        selector: selector.parse().ok(),
    })
}

fn router(pool: &Pool, network: NetworkId) -> Router {
    pool.state.private_networks.get(&network).unwrap().router.clone()
}

#[test]
fn a_router_changes_host_only_after_its_release_or_its_lease() {
    let mut pool = pool();
    let [network, other] = ["a", "b"].map(|name| private(&mut pool, "ops", name));
    let Router { host: Some(host), epoch, .. } = router(&pool, network) else { panic!("it has no host") };
    assert_ne!(router(&pool, other).host, Some(host));
    let drain = types::TaskId(run(&mut pool, "admin", HostCommand::DrainHost { host }).unwrap());
    pool.plan();
    pool.accept(PrivateCommand::RouterReleased { network, epoch: epoch - 1 }.into());
    pool.plan();
    assert_eq!((router(&pool, network).host, pool.task_state(drain)), (Some(host), "running"));
    let next = router(&pool, network).next.unwrap();
    pool.accept(PrivateCommand::RouterReleased { network, epoch }.into());
    pool.plan();
    assert_eq!((router(&pool, network).host, pool.task_state(drain)), (Some(next), "done"));

    // The router of an unfenced host needs no lease, so only a confirmation frees it.
    pool.state.unfenced.insert(next, crate::state::Unfenced::Active);
    pool.accept(HostCommand::HostLost { host: next }.into());
    pool.plan();
    assert_eq!(router(&pool, network).host, Some(next));
    pool.accept(HostCommand::ConfirmDead { host: next }.into());
    pool.plan();
    assert_eq!(router(&pool, network).host, router(&pool, other).host);
}

#[test]
fn addresses_ports_and_privileges_have_one_owner() {
    let mut pool = pool();
    let (lan, own, shared) =
        (lan(&mut pool), private(&mut pool, "red", "own"), private(&mut pool, "ops", "shared"));
    for (user, network, option, expected) in [
        ("red", lan, "ip=10.7.0.99", Err("BAD_ADDRESS")),
        ("ops", lan, "ip=10.7.0.99", Ok(())),
        ("ops", lan, "ip=10.7.0.99", Err("BAD_ADDRESS")),
        ("ops", lan, "also=10.7.0.96/28", Err("BAD_ADDRESS")),
        ("red", lan, "also=10.7.0.8/30", Ok(())),
        ("red", lan, "also=10.7.0.9", Ok(())),
        ("blue", lan, "also=10.7.0.9", Err("BAD_ADDRESS")),
        ("ops", lan, "ip=10.7.0.10", Err("BAD_ADDRESS")),
        ("ops", lan, "also=8.8.8.8", Err("PERMISSION_DENIED")),
        ("ops", lan, "guard=off", Err("PERMISSION_DENIED")),
        ("ops", lan, "forward=tcp/80", Err("BAD_NIC_OPTION")),
        ("red", own, "also=10.8.0.1", Err("BAD_ADDRESS")),
        ("blue", own, "", Err("NETWORK_NOT_FOUND")),
        ("red", own, "forward=tcp/20-30", Err("PORT_TAKEN")),
        ("red", own, "forward=tcp/80", Ok(())),
        ("blue", shared, "forward=tcp/80:81", Err("PORT_TAKEN")),
        ("blue", shared, "forward=udp/80", Ok(())),
        ("red", shared, "alias=db", Ok(())),
        ("blue", shared, "alias=DB", Err("BAD_NIC_OPTION")),
        ("blue", shared, "alias=example.com", Err("BAD_NIC_OPTION")),
    ] {
        assert_eq!(vm(&mut pool, user, network, option).map(drop), expected, "{user}: {option}");
    }
    let exit = NewExit::Lan { network: lan, ip: None, prefix_len: None, gateway: None };
    assert_eq!(run(&mut pool, "red", set_exit(shared, exit)), Err("OUTSIDE_SELECTOR"));
    run(&mut pool, "red", set_exit(own, exit)).unwrap();
    assert_eq!(vm(&mut pool, "ops", lan, "ip=10.7.0.13"), Err("BAD_ADDRESS"));
    vm(&mut pool, "blue", shared, "forward=tcp/80").unwrap();
    assert_eq!(run(&mut pool, "red", set_exit(own, NewExit::Host)), Err("PORT_TAKEN"));

    let appliance = vm(&mut pool, "admin", lan, "guard=off").unwrap();
    pool.start(appliance, None);
    let limit = pool.set_vm(appliance, |spec| spec.nics[0].options.rate_bytes_per_s = 1 << 20);
    run(&mut pool, "ops", limit).unwrap();
    assert_eq!(pool.vm(appliance).pending().count(), 0);
    assert_eq!(
        pool.vm(appliance).spec.nics[0].copy_on(lan).options,
        NicOptions { rate_bytes_per_s: 1 << 20, ..NicOptions::NONE }
    );
}

#[test]
fn a_rule_set_reaches_only_its_owners_vms_and_their_addresses_on_the_same_network() {
    let mut pool = pool();
    let [network, twin] = ["a", "b"].map(|name| private(&mut pool, "ops", name));
    let [server, friend, stranger] =
        ["red", "red", "blue"].map(|user| vm(&mut pool, user, network, "").unwrap());
    let far = vm(&mut pool, "red", twin, "ip=10.8.0.4").unwrap();
    run(&mut pool, "red", rule_set("mine", "tcp/80,from=team!=green", "team")).unwrap();
    assert_eq!(
        format_all(pool.state.firewall_of(pool.vm(server), network)[0].addresses.prefixes()),
        ["10.8.0.2", "10.8.0.3"]
    );
    assert_eq!(pool.state.firewall_of(pool.vm(stranger), network), []);
    let reaches = |(from, port)| {
        explain(&pool.state, &Endpoint::of_vm(pool.vm(from)), &Endpoint::of_vm(pool.vm(server)), TCP, port).0
    };
    assert_eq!(
        [(friend, 80), (friend, 81), (stranger, 80), (far, 80)].map(reaches),
        [true, false, false, false]
    );

    run(&mut pool, "ops", rule_set("base", "tcp/9100,from=monitor", "")).unwrap();
    assert_eq!(run(&mut pool, "blue", rule_set("monitor", "any", "")), Err("OUTSIDE_SELECTOR"));
    run(&mut pool, "ops", rule_set("monitor", "icmp", "")).unwrap();
    let attached = ["base", "monitor", "mine", "absent"]
        .map(|name| vm(&mut pool, "blue", network, &format!("firewall={name}")).is_ok());
    assert_eq!(attached, [true, false, false, false]);
    assert_eq!(
        run(&mut pool, "ops", FirewallCommand::DeleteRuleSet { name: "base".into() }),
        Err("RULE_SET_IN_USE")
    );
}

#[test]
fn automatic_subnets_differ_and_keep_their_settings() {
    let mut pool = pool();
    let automatic = AutomaticSubnet {
        dns: vec![[192, 0, 2, 53].into()],
        open: Some(vec!["192.0.2.1-9".parse().unwrap()]),
    };
    let create = |name| NetworkCommand::CreatePrivate {
        create: Box::new(settings(name, NetworkLink::Private, "")),
        automatic: automatic.clone(),
        change: PrivateChange::default(),
    };
    assert_eq!(run(&mut pool, "red", create("a")), Err("OUTSIDE_SELECTOR"));
    let [first, second] = ["a", "b"].map(|name| {
        let id = NetworkId(run(&mut pool, "ops", create(name)).unwrap());
        pool.state.network(id).unwrap().addressing.clone().unwrap()
    });
    assert_ne!(first.subnet, second.subnet);
    assert_eq!(AutomaticSubnet { dns: second.dns, open: second.open }, automatic);
}

#[test]
fn policies_are_resolved_again_after_a_new_rule_but_not_after_a_start() {
    let mut pool = pool();
    let network = private(&mut pool, "ops", "a");
    let id = vm(&mut pool, "ops", network, "").unwrap();
    let before = pool.state.clone();
    pool.accept(crate::command::VmCommand::start(id, None).into());
    assert!(!before.network_policies_may_differ(&pool.state));
    pool.accept(rule_set("web", "tcp/80", "").into());
    assert!(before.network_policies_may_differ(&pool.state));
}

#[test]
fn policies_are_resolved_again_only_for_a_label_that_something_reads() {
    let mut pool = pool();
    let network = private(&mut pool, "ops", "a");
    let id = vm(&mut pool, "ops", network, "").unwrap();
    pool.accept(rule_set("web", "tcp/80,from=app=shop", "env=prod").into());
    for (key, value, is_read) in [
        ("note", "x", false),
        ("app", "blog", false),
        ("app", "shop", true),
        ("env", "prod", true),
        ("team", "red", true),
    ] {
        let mut labelled = pool.state.clone();
        labelled.vms.get_mut(&id).unwrap().metadata.labels.insert(key.into(), value.into());
        assert_eq!(pool.state.network_policies_may_differ(&labelled), is_read, "{key}={value}");
    }
}
