//! Implements `accede tls create` and `accede token create`.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use accede_server::access::line_with_token;
use rcgen::{
    BasicConstraints, CertificateParams, DnType,
    ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth},
    IsCa, Issuer, KeyPair, KeyUsagePurpose, date_time_ymd,
};
use serde_json::json;

use crate::{
    args::{NewCertificates, NewToken, values::Names},
    clock,
    failure::Failure,
    file::{self, Readers, cannot},
    output::Output,
    text,
};

const AUTHORITY: &str = "ca";
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

pub(crate) fn create_certificates(given: &NewCertificates, output: Output) -> Result<(), Failure> {
    let hosts = |lists: &[Names]| {
        lists
            .iter()
            .flat_map(|names| &names.0)
            .map(|name| name.host().to_owned())
            .collect::<BTreeSet<_>>()
    };
    let (members, clients) = (hosts(&given.members), hosts(&given.clients));
    let mut taken = BTreeSet::from([AUTHORITY]);
    if let Some(twice) = members
        .iter()
        .chain(&clients)
        .find(|name| !taken.insert(name))
    {
        return Err(Failure::usage(format!(
            "{twice} is already the name of a member or of the CA; choose another one"
        )));
    }
    let folder = &given.folder;
    fs::create_dir_all(folder).map_err(cannot("create", folder))?;
    let authority = authority(folder)?;
    let until = clock::since_1970() + DAY * given.days;
    let names: Vec<String> = members.iter().chain(&clients).cloned().collect();
    for name in &names {
        let is_member = members.contains(name);
        let mut valid_for = vec![name.clone()];
        valid_for.extend(hosts(&given.also).into_iter().filter(|_| is_member));
        let mut params = CertificateParams::new(valid_for).map_err(Failure::usage)?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(1970, 1, 1) + until;
        params.use_authority_key_identifier_extension = true;
        // Members need client authentication too, because they connect to each other.
        params.extended_key_usages.push(ClientAuth);
        params
            .extended_key_usages
            .extend(is_member.then_some(ServerAuth));
        let key = KeyPair::generate().map_err(Failure::failed)?;
        let certificate = params
            .signed_by(&key, &authority)
            .map_err(Failure::failed)?;
        save(folder, name, &certificate.pem(), &key)?;
    }
    let until = text::wall_time(until.as_millis() as u64);
    let text = format!(
        "{} has certificates for {}, valid until {until}.\nEach of them needs its NAME.pem, \
         its NAME.key and ca.pem. Keep ca.key private.",
        folder.display(),
        text::list(&names)
    );
    output.write(&json!({ "names": names, "valid_until": until }), &text)
}

/// Loads the CA from `folder`, or creates one if there is none.
fn authority(folder: &Path) -> Result<Issuer<'static, KeyPair>, Failure> {
    let mut params = CertificateParams::default();
    params
        .distinguished_name
        .push(DnType::CommonName, "Accede authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages.push(KeyUsagePurpose::KeyCertSign);
    let path = folder.join(AUTHORITY).with_extension("key");
    if path.exists() || path.with_extension("pem").exists() {
        let pem = fs::read_to_string(&path).map_err(cannot("read the CA key", &path))?;
        let foreign = |_| {
            Failure::failed(format!(
                "{} was not created by this command; choose another directory",
                path.display()
            ))
        };
        return Ok(Issuer::new(
            params,
            KeyPair::from_pem(&pem).map_err(foreign)?,
        ));
    }
    let key = KeyPair::generate().map_err(Failure::failed)?;
    let certificate = params.self_signed(&key).map_err(Failure::failed)?;
    save(folder, AUTHORITY, &certificate.pem(), &key)?;
    Ok(Issuer::new(params, key))
}

fn save(folder: &Path, name: &str, certificate: &str, key: &KeyPair) -> Result<(), Failure> {
    let path = |ending| folder.join(format!("{name}.{ending}"));
    file::write(&path("key"), key.serialize_pem().as_bytes(), Readers::Owner)?;
    file::write(&path("pem"), certificate.as_bytes(), Readers::All)
}

pub(crate) fn create_token(given: &NewToken, output: Output) -> Result<(), Failure> {
    let token = format!("accede_{}", hex::encode(rand::random::<[u8; 32]>()));
    let wrong = |why| Failure::usage(format!("cannot build a line for the clients file: {why}"));
    let line = line_with_token(&given.name, &given.roles, &token).map_err(wrong)?;
    if given.to.exists() {
        return Err(Failure::failed(format!(
            "{} already exists; remove it, or choose another file",
            given.to.display()
        )));
    }
    file::write(&given.to, token.as_bytes(), Readers::Owner)?;
    output.write(&json!({ "line": line }), &line)
}
