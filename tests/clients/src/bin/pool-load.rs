//! `pool-load`: API load generator for `cargo xtask bench control`. Prints one JSON object.
//!
//! `pool-load CONFIG commits COUNT` makes sequential state changes. `storm VMS CLIENTS` creates VMs from concurrent
//! clients, spread over all hosts. `list ROUNDS` lists all VMs repeatedly. `calls METHOD FILE CLIENTS` sends each line of a
//! file to the leader, as the JSON request of a method such as `VmService/Create`.

#![expect(clippy::print_stdout, reason = "the result goes to whoever runs the bench")]

use anyhow::{Context, Result, bail};
use prost_reflect::{DescriptorPool, DynamicMessage};
use proto::v1::{
    CreateVmRequest, ListHostsRequest, ListVmsRequest, RequestMeta, SetHostLabelsRequest,
    host_service_client::HostServiceClient, vm_service_client::VmServiceClient,
};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use test_clients::api::{JsonCodec, connect};
use tokio::task::JoinSet;
use tonic::{Request, client::Grpc, transport::Channel};

/// Memory size of each VM created by `storm`. It is small so that small hosts suffice; the VMs are never started.
const VM_MEMORY_BYTES: u64 = 16 << 20;

#[tokio::main]
async fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let number = |text: &str| text.parse::<usize>().with_context(|| format!("`{text}` is no number"));
    let result = match words[..] {
        [config, "commits", count] => commits(connect(config).await?, number(count)?).await?,
        [config, "storm", vms, clients] => {
            storm(connect(config).await?, number(vms)?, number(clients)?).await?
        }
        [config, "list", rounds] => list(connect(config).await?, number(rounds)?).await?,
        [config, "calls", method, file, clients] => {
            calls(connect(config).await?.swap_remove(0), method, file, number(clients)?).await?
        }
        _ => bail!(
            "usage: pool-load CONFIG commits COUNT | storm VMS CLIENTS | list ROUNDS | calls METHOD FILE CLIENTS"
        ),
    };
    println!("{result}");
    Ok(())
}

fn meta() -> Option<RequestMeta> {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    Some(RequestMeta { request_id: format!("load-{}-{number}", std::process::id()) })
}

fn quantiles(mut taken: Vec<Duration>) -> Value {
    taken.sort_unstable();
    let at = |part: f64| {
        let index = (taken.len().saturating_sub(1) as f64 * part).round() as usize;
        taken.get(index).map_or(0.0, |time| time.as_secs_f64() * 1000.0)
    };
    json!({ "count": taken.len(), "p50_ms": at(0.5), "p99_ms": at(0.99), "max_ms": at(1.0) })
}

/// Measures the latency of sequential label changes, at the leader and at a follower.
async fn commits(hosts: Vec<Channel>, count: usize) -> Result<Value> {
    let mut result = serde_json::Map::new();
    for (name, channel) in ["leader", "follower"].into_iter().zip(hosts) {
        let mut client = HostServiceClient::new(channel);
        let host = client.list(ListHostsRequest::default()).await?.into_inner().hosts.swap_remove(0).name;
        let mut taken = Vec::new();
        for number in 0..count {
            let set = [("round".to_owned(), number.to_string())].into();
            let request = SetHostLabelsRequest { meta: meta(), host: host.clone(), set, remove: Vec::new() };
            let start = Instant::now();
            client.set_labels(request).await?;
            taken.push(start.elapsed());
        }
        result.insert(name.to_owned(), quantiles(taken));
    }
    Ok(Value::Object(result))
}

/// Creates VMs as fast as the pool accepts them, and reports throughput and latency.
async fn storm(hosts: Vec<Channel>, vms: usize, clients: usize) -> Result<Value> {
    let next = Arc::new(AtomicUsize::new(0));
    let start = Instant::now();
    let mut tasks = Vec::new();
    for client in 0..clients {
        let (mut api, next) = (VmServiceClient::new(hosts[client % hosts.len()].clone()), next.clone());
        tasks.push(tokio::spawn(async move {
            let mut taken = Vec::new();
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= vms {
                    return anyhow::Ok(taken);
                }
                let request = CreateVmRequest {
                    meta: meta(),
                    name: format!("machine-{number:05}"),
                    vcpus: 1,
                    memory_bytes: VM_MEMORY_BYTES,
                    cmdline: "console=ttyS0 root=/dev/vda".to_owned(),
                    ha: "restart".to_owned(),
                    ..CreateVmRequest::default()
                };
                let start = Instant::now();
                api.create(request).await?;
                taken.push(start.elapsed());
            }
        }));
    }
    let mut taken = Vec::new();
    for task in tasks {
        taken.extend(task.await??);
    }
    let seconds = start.elapsed().as_secs_f64();
    Ok(json!({ "seconds": seconds, "per_s": vms as f64 / seconds, "each": quantiles(taken) }))
}

async fn list(hosts: Vec<Channel>, rounds: usize) -> Result<Value> {
    let mut client = VmServiceClient::new(hosts.into_iter().next().context("a pool has a host")?)
        .max_decoding_message_size(64 << 20);
    let (mut taken, mut vms) = (Vec::new(), 0);
    for _ in 0..rounds {
        let start = Instant::now();
        vms = client.list(ListVmsRequest::default()).await?.into_inner().vms.len();
        taken.push(start.elapsed());
    }
    Ok(json!({ "vms": vms, "each": quantiles(taken) }))
}

/// Sends the changes in a file, with as many under way as there are clients.
async fn calls(leader: Channel, name: &str, file: &str, clients: usize) -> Result<Value> {
    let (service, method) = name.split_once('/').context("write SERVICE/METHOD")?;
    let service =
        DescriptorPool::decode(proto::DESCRIPTORS)?.get_service_by_name(&format!("pool.v1.{service}"));
    let method = service.and_then(|it| it.methods().find(|it| it.name() == method));
    let method = method.with_context(|| format!("there is no method {name}"))?;
    let (mut running, start) = (JoinSet::<Result<()>>::new(), Instant::now());
    for line in std::fs::read_to_string(file)?.lines() {
        if running.len() == clients {
            running.join_next().await.context("a call runs")???;
        }
        let mut request: Value = serde_json::from_str(line)?;
        request["meta"] = json!({ "request_id": meta().unwrap_or_default().request_id });
        let request = Request::new(DynamicMessage::deserialize(method.input(), request)?);
        let (mut client, codec) = (Grpc::new(leader.clone()), JsonCodec(method.output()));
        let path = format!("/pool.v1.{name}").parse()?;
        running.spawn(async move {
            client.ready().await?;
            Ok(client.unary(request, path, codec).await.map(drop)?)
        });
    }
    running.join_all().await.into_iter().collect::<Result<()>>()?;
    Ok(json!({ "seconds": start.elapsed().as_secs_f64() }))
}
