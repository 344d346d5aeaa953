//! Runs members on separate hosts with TLS, and injects network, disk and clock faults.

mod wrong_clock;

use std::{env, fs, path::PathBuf, process::Command, time::Duration};

use accede_tests::{clock, daemon::binary, setting};
use anyhow::{Context as _, Result, ensure};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rustix::process::Signal;

use crate::{lists::Lists, world::World};

const INSIDE: &str = "ACCEDE_TEST_INSIDE_NAMESPACES";

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The member cannot reach its peers, but clients still reach it.
    CutOffFromPeers,
    /// The member receives nothing from its peers, but its own packets still arrive.
    ReceivesFromNoPeer,
    /// The member cannot reach one peer. The third member reaches both.
    CutOffFromOne,
    /// The host drops off the network without closing its connections.
    Unplugged,
    Suspended,
    DiskFull,
    DiskWiped,
    ClockJumps,
    AllKilled,
}

const FAULTS: [Fault; 9] = [
    Fault::CutOffFromPeers,
    Fault::ReceivesFromNoPeer,
    Fault::CutOffFromOne,
    Fault::ClockJumps,
    Fault::Unplugged,
    Fault::Suspended,
    Fault::DiskFull,
    Fault::DiskWiped,
    Fault::AllKilled,
];

fn run(words: &str) -> Result<()> {
    let mut words = words.split(' ');
    let output = Command::new(words.next().unwrap()).args(words).output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// Injects each fault into the leader once. Then injects random faults from a seed, for
/// `ACCEDE_TEST_FAULT_SECONDS`.
#[tokio::test(flavor = "multi_thread")]
async fn history_stays_consistent_under_every_fault() -> Result<()> {
    if env::var_os(INSIDE).is_none() {
        if let Err(why) = run("unshare --net --mount ip link add switch type bridge") {
            accede_test_servers::skip(&format!("network namespaces need root and iproute2: {why}"));
            return Ok(());
        }
        let mut inside = Command::new("unshare");
        inside.args([
            "--net",
            "--mount",
            "sh",
            "-c",
            include_str!("hosts.sh"),
            "hosts",
        ]);
        inside
            .arg(env::current_exe()?)
            .args(["hosts::", "--nocapture"]);
        inside
            .env(INSIDE, "1")
            .env("ACCEDE_TEST_DAEMON", binary())
            .env("TMPDIR", "/run");
        let output = inside.output()?;
        println!(
            "{}",
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        );
        ensure!(output.status.success());
        return Ok(());
    }
    let mut hosts = Hosts::new().await?;
    let mut leader = hosts.heal().await?;
    let lists = Lists::start(&hosts.0, 0).await?;
    let mut random = StdRng::seed_from_u64(setting("ACCEDE_TEST_FAULT_SEED", 1));
    let until = clock::now() + Duration::from_secs(setting("ACCEDE_TEST_FAULT_SECONDS", 0));
    for round in 0.. {
        let (fault, victim) = match FAULTS.get(round) {
            Some(fault) => (*fault, leader),
            None if clock::now() >= until => break,
            None => (
                FAULTS[random.random_range(0..FAULTS.len())],
                random.random_range(0..3),
            ),
        };
        hosts.inject(fault, victim, random.random()).await?;
        let injected = clock::now();
        lists
            .until_progress()
            .await
            .with_context(|| format!("{fault:?} of member {victim}"))?;
        println!(
            "{fault:?} of member {victim}, with leader {leader}: commits after {:.1?}",
            injected.elapsed()
        );
        leader = hosts.heal().await?;
    }
    println!("{} commits are checked", lists.check(&hosts.0).await?);
    Ok(())
}

struct Hosts(World);

impl Hosts {
    async fn new() -> Result<Self> {
        let mut world = World::new()?;
        world.network = [10, 77, 0];
        world.enable_tls().await?;
        for host in 0..3 {
            let disk = world.path(format!("disk-{host}"));
            run(&format!(
                "mount --mkdir -t tmpfs -o size=160m none {}",
                disk.display()
            ))?;
            fs::write(world.path(format!("clock-{host}")), "+0")?;
        }
        Ok(Self(world))
    }

    /// Drops the packets from one host to another, by sending them to an unused MAC address.
    fn drop_packets(&self, from: u8, to: u8) -> Result<()> {
        run(&format!(
            "ip -n host-{from} neighbour replace {} dev wire lladdr 02:00:00:00:00:01",
            self.0.ip(to)
        ))
    }

    async fn inject(&mut self, fault: Fault, victim: u8, forward: bool) -> Result<()> {
        let others = [(victim + 1) % 3, (victim + 2) % 3];
        match fault {
            Fault::CutOffFromPeers => others.into_iter().try_for_each(|other| {
                self.drop_packets(victim, other)
                    .and(self.drop_packets(other, victim))
            }),
            Fault::ReceivesFromNoPeer => others
                .into_iter()
                .try_for_each(|other| self.drop_packets(other, victim)),
            Fault::CutOffFromOne => {
                self.drop_packets(victim, others[0])?;
                let status = format!("cluster status --coordinator {}", self.0.url(victim));
                self.0.until_says(&status, "2 of 3").await
            }
            Fault::Unplugged => run(&format!("ip link set port-{victim} nomaster")),
            Fault::Suspended => self.0.signal(victim, Signal::STOP),
            Fault::DiskFull => {
                let filler = self.0.path(format!("disk-{victim}/filler"));
                ensure!(run(&format!("cp --sparse=never /dev/zero {}", filler.display())).is_err());
                ensure!(!self.0.ended(victim).await?);
                self.0.until_logged(victim, "no space left").await?;
                Ok(fs::remove_file(filler)?)
            }
            Fault::DiskWiped => self.0.wipe(victim),
            Fault::ClockJumps => {
                let next = self.0.path("clock");
                fs::write(&next, if forward { "+1h" } else { "-1h" })?;
                Ok(fs::rename(next, self.0.path(format!("clock-{victim}")))?)
            }
            Fault::AllKilled => {
                (0..3).for_each(|member| self.0.kill(member));
                others.into_iter().try_for_each(|member| self.start(member))
            }
        }
    }

    fn start(&mut self, host: u8) -> Result<()> {
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &format!("host-{host}")])
            .arg(binary());
        command
            .env("LD_PRELOAD", faketime()?)
            .env("FAKETIME_TIMESTAMP_FILE", format!("clock-{host}"));
        command
            .env("FAKETIME_CACHE_DURATION", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        self.0.start_as(host, command)
    }

    async fn heal(&mut self) -> Result<u8> {
        for host in self.0.missing() {
            self.start(host)?;
        }
        for host in 0..3 {
            run(&format!("ip link set port-{host} master switch"))?;
            run(&format!(
                "ip -n host-{host} neighbour flush dev wire nud all"
            ))?;
            self.0.signal(host, Signal::CONT)?;
        }
        self.0.until_healthy().await
    }
}

fn faketime() -> Result<PathBuf> {
    let debian = format!("/usr/lib/{}-linux-gnu", env::consts::ARCH);
    let places = [&debian, "/usr/lib64", "/usr/lib"]
        .map(|lib| PathBuf::from(lib).join("faketime/libfaketimeMT.so.1"));
    places
        .into_iter()
        .find(|place| place.exists())
        .context("libfaketime is missing; run ./dev setup")
}
