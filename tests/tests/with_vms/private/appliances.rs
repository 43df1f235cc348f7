//! Guests that serve DHCP, share an address by VRRP, and use VLANs.

use super::support::*;
use anyhow::Result;
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, containers::Image, in_turn};

const KEEPALIVED: &str = "vrrp_instance web {
  interface eth0
  use_vmac
  virtual_router_id 7
  virtual_ipaddress {
    10.7.0.240/24
  }
}
";

#[test]
#[ignore = "boots Linux on an emulated CPU: `cargo xtask test --long`"]
fn options_admit_dnsmasq_keepalived_and_vlans_after_their_drops_are_shown() -> Result<()> {
    let _turn = in_turn();
    let pool = with_images(2, &[Image::Services])?;
    std::fs::write(pool.dir().join("vrrp.conf"), KEEPALIVED)?;
    for (name, host) in [("one", "h1"), ("two", "h2")] {
        let serve =
            "mkdir /www; hostname > /www/name; head -c 3000000 /dev/zero > /www/big; exec httpd -f -h /www";
        run(
            &pool,
            &format!(
                "container run {name} services:test --machine q35 -m 192MiB --host {host} --net lan --file vrrp.conf:/vrrp.conf -- {serve}"
            ),
        )?;
    }
    check_trunk_with_dhcp(&pool)?;
    pool.host(0).configure_metrics()?;
    pool.host(0).restart_daemon()?;
    wait_for(PATIENCE, "the metrics count the drops", || {
        let page = get(&switch(&pool)?, pool.host(0).metrics_address(), "/metrics")?;
        Ok(page
            .lines()
            .any(|it| it.starts_with("pool_nic_dropped_frames_total{vm=\"one\"") && it.contains("dhcp")))
    })?;
    check_rate(&pool)?;
    check_vrrp(&pool)
}

fn allow(pool: &Pool, names: &str, hint: &str, option: &str) -> Result<()> {
    wait_output(pool, &format!("vm show {}", &names[..3]), hint, true)?;
    names.split(' ').try_for_each(|name| run(pool, &format!("vm set {name} --nic lan,{option}")).map(drop))
}

fn check_trunk_with_dhcp(pool: &Pool) -> Result<()> {
    for (name, ip) in [("one", 1), ("two", 2)] {
        exec(
            pool,
            name,
            &format!(
                "ip link add link eth0 name v20 type vlan id 20; ip link set v20 up; ip address add 10.20.0.{ip}/24 dev v20"
            ),
        )?;
    }
    exec(pool, "one", "dnsmasq --port 0 --no-ping --interface v20 --dhcp-range 10.20.0.77,10.20.0.77")?;
    let lease = "udhcpc -i v20 -nq -t 2 -T 1 -s /bin/true 2>&1 | grep 'lease of 10.20.0.77'";
    assert!(exec(pool, "two", lease).is_err());
    allow(pool, "two one", "vlans=ID", "vlans=10,20")?;
    wait_exec(pool, "two", "wget -qO- 10.20.0.1/big | cmp - /www/big")?;
    assert!(exec(pool, "two", lease).is_err());
    allow(pool, "one", "allow=dhcp-server", "allow=dhcp-server")?;
    wait_exec(pool, "two", lease)
}

/// Checks a lower bound of the time, which a slow machine can't violate.
fn check_rate(pool: &Pool) -> Result<()> {
    pool.run("vm set one --nic lan,rate=1MiB")?;
    for (client, server) in [("one", "two"), ("two", "one")] {
        let began = std::time::Instant::now();
        exec(pool, client, &format!("wget -qO /tmp/got {server}/big"))?;
        eprintln!("3 MB from {server} at 1 MiB/s: {:.1?}", began.elapsed());
        assert!(began.elapsed().as_secs_f64() > 2.5);
    }
    Ok(())
}

fn check_vrrp(pool: &Pool) -> Result<()> {
    let serves =
        |name| wait_for(PATIENCE, name, || Ok(get(&switch(pool)?, ([10, 7, 0, 240], 80), "/name")? == name));
    exec(pool, "one", "keepalived --vrrp -f /vrrp.conf")?;
    allow(pool, "one two", "allow=any-mac", "allow=any-mac,also=10.7.0.240")?;
    eprintln!("{}", run(pool, "vm show one")?);
    serves("one")?;
    exec(pool, "two", "keepalived --vrrp -f /vrrp.conf")?;
    pool.run("vm stop one --force")?;
    serves("two")
}
