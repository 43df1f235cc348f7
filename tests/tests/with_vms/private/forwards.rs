//! Forwarded connections meet a move of their router at every stage. A host's TCP stack takes the place of the guest.

use super::support::*;
use anyhow::Result;
use std::io::{Read as _, Write as _, read_to_string};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;
use tests::wait::{PATIENCE, wait_for, wait_until};
use tests::{Pool, fabric::sh, in_turn, links::within};

const GUEST: Ipv4Addr = Ipv4Addr::new(10, 8, 0, 10);

/// Returns the client's and the server's end of a connection through a forward.
fn connect(pool: &Pool, listener: &TcpListener, port: u16) -> Result<[TcpStream; 2]> {
    listener.set_nonblocking(true)?;
    let address = SocketAddr::from((OUTSIDE, port));
    let client = within(&switch(pool)?, || Ok(TcpStream::connect_timeout(&address, PATIENCE)?))?;
    let server = wait_until(PATIENCE, "the server accepts", || Ok(Some(listener.accept()?.0)))?;
    let ends = [client, server];
    ends.iter().try_for_each(|end| end.set_read_timeout(Some(PATIENCE)))?;
    Ok(ends)
}

fn move_router(pool: &Pool, to: &str) -> Result<()> {
    pool.run(&format!("net set back --router-host {to}"))?;
    wait_router(pool, "back", |host| host == to).map(drop)
}

/// The guest keeps sending, which must not open the public port again.
fn udp_flow_ends_with_its_forward(pool: &Pool, guest: &str) -> Result<()> {
    let client = within(&switch(pool)?, || Ok(UdpSocket::bind("10.7.0.254:0")?))?;
    let server = within(guest, || Ok(UdpSocket::bind((GUEST, 5000))?))?;
    server.set_read_timeout(Some(Duration::from_secs(1)))?;
    let arrives = || -> Result<bool> {
        server.send_to(b"answer", client.local_addr()?)?;
        client.send_to(b"request", SocketAddr::from((OUTSIDE, 5000)))?;
        Ok(server.recv(&mut [0; 8]).is_ok())
    };
    wait_for(PATIENCE, "the flow begins", arrives)?;
    pool.run("net forward remove back udp/5000")?;
    wait_for(PATIENCE, "the flow ends", || Ok(!arrives()? && !arrives()?))?;
    pool.run("net forward add back udp/5000 --to web:5000")?;
    wait_for(PATIENCE, "the flow begins again", arrives)
}

#[test]
fn connections_open_and_close_while_their_router_moves() -> Result<()> {
    let _turn = in_turn();
    let pool = start(builder(2))?;
    create_network(&pool, "back", "10.8.0.0/24 --exit lan,ip=10.7.0.250 --router-host h1")?;
    pool.import_probe()?;
    pool.run(&format!("vm create web --vcpus 1 --memory 32MiB --kernel probe --net back,ip={GUEST},forward=tcp/443:80,forward=tcp/90-99,forward=udp/5000"))?;
    let guest = plug_veth(&pool, 0, GUEST.into())?;
    sh(&guest, "ip route add 10.7.0.0/24 via 10.8.0.1")?;
    let listen = |port: u16| within(&guest, || Ok(TcpListener::bind((GUEST, port))?));
    let (single, in_range) = (listen(80)?, listen(95)?);
    wait_until(PATIENCE, "the forward works", || connect(&pool, &single, 443).map(Some))?;

    udp_flow_ends_with_its_forward(&pool, &guest)?;

    // The first segment that the new router sees is a FIN, from either side.
    let mut idle = Vec::new();
    for (listener, port) in [(&single, 443), (&in_range, 95)] {
        let [client, server] = connect(&pool, listener, port)?;
        idle.extend([[server, client], connect(&pool, listener, port)?]);
    }
    move_router(&pool, "h2")?;
    for [closing, waiting] in idle {
        drop(closing);
        assert_eq!(read_to_string(waiting)?, "");
    }

    std::thread::scope(|scope| {
        let moves = scope.spawn(|| ["h1", "h2", "h1", "h2"].iter().try_for_each(|to| move_router(&pool, to)));
        let mut requests = 0;
        while !moves.is_finished() {
            let [mut client, mut server] = connect(&pool, &single, 443)?;
            client.write_all(b"?")?;
            server.read_exact(&mut [0])?;
            server.write_all(b"answer")?;
            drop(server);
            assert_eq!(read_to_string(client)?, "answer");
            requests += 1;
        }
        eprintln!("{requests} requests during four moves");
        moves.join().expect("a move does not panic")
    })
}
