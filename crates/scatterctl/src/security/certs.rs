//! `scatterctl certs`: a certificate authority (CA) stored in a directory.

use crate::error::{Exit, Failure};
use crate::output::{Output, print_stderr};
use clap::{Args, Subcommand};
use scatter_tls::issue::{self, Authority};
use scatter_tls::{Program, Summary};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

#[derive(Subcommand, Debug)]
pub(crate) enum CertsCommand {
    /// Creates a root CA, an empty revocation list, and certificates for nodes, gateways and the admin server
    New {
        #[command(flatten)]
        directory: CaDirectory,
        /// The cluster's name
        #[arg(long, default_value = "scatter")]
        cluster: String,
        /// A host name or IP address that HTTP clients use, in addition to localhost; may be repeated
        #[arg(long = "host", value_name = "HOST")]
        hosts: Vec<String>,
    },
    /// Issues a key and a certificate; a replaced certificate's hosts are kept unless --host is given
    Sign {
        /// node, gateway or admin; or a user's DNS name or URI, as in the auth file's `certificate` field
        name: String,
        #[command(flatten)]
        directory: CaDirectory,
        /// Writes STEM.pem and STEM.key [default: the name]
        #[arg(long, value_name = "STEM")]
        out: Option<String>,
        /// The cluster's name [default: the name in the root CA]
        #[arg(long)]
        cluster: Option<String>,
        /// A host name or IP address that HTTP clients use (servers always get localhost); may be repeated
        #[arg(long = "host", value_name = "HOST")]
        hosts: Vec<String>,
        /// Validity in days, rounded up to the next Wednesday
        #[arg(long, default_value_t = issue::DEFAULT_LIFETIME_DAYS)]
        #[arg(value_parser = clap::value_parser!(u64).range(1..=3650))]
        days: u64,
    },
    /// Adds a certificate to revoked.pem, which must then be distributed to every server
    Revoke {
        /// PEM file of the certificate to revoke
        file: PathBuf,
        #[command(flatten)]
        directory: CaDirectory,
    },
    /// Shows the certificates of PEM files
    Show {
        /// The PEM files
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct CaDirectory {
    /// The CA's directory
    #[arg(long, value_name = "DIR", default_value = "security")]
    dir: PathBuf,
}

pub(crate) fn certs(output: &Output, command: CertsCommand) -> Result<(), Failure> {
    let with_local = |hosts: Vec<String>| [issue::LOCAL_HOSTS.map(str::to_owned).into(), hosts].concat();
    match command {
        CertsCommand::New { directory: CaDirectory { dir }, cluster, hosts } => {
            hosts
                .iter()
                .try_for_each(|host| issue::check_name(host))
                .map_err(|text| Failure::new(Exit::Usage, text))?;
            Authority::create(&dir, &cluster)?.sign_programs(&cluster, &with_local(hosts))?;
            print_stderr(&format!(
                "do not give {} to any server: it is the CA's key",
                dir.join(issue::AUTHORITY_KEY).display()
            ));
            let programs = Program::ALL.map(|program| dir.join(format!("{}.pem", program.label())));
            show(output, &[&[dir.join(issue::AUTHORITY)], &programs[..]].concat())
        }
        CertsCommand::Sign { name, directory, out, cluster, hosts, days } => {
            let (authority, keeps_hosts) = (Authority::open(&directory.dir)?, hosts.is_empty());
            let names = match Program::ALL.into_iter().find(|program| program.label() == name) {
                Some(program) => {
                    let unknown = || Failure::new(Exit::Usage, "the root CA names no cluster; pass --cluster");
                    let cluster = cluster.as_deref().or(authority.cluster()).ok_or_else(unknown)?;
                    [vec![program.name(cluster)], with_local(hosts)].concat()
                }
                None => [vec![name.clone()], hosts].concat(),
            };
            let stem = out.unwrap_or_else(|| name.replace("://", "-").replace('/', "-"));
            let path = directory.dir.join(format!("{stem}.pem"));
            let names = if path.exists() { replace(&path, names, keeps_hosts)? } else { names };
            show(output, &[authority.sign(&stem, &names, issue::validity(SystemTime::now(), days))?])
        }
        CertsCommand::Revoke { file, directory } => {
            let (count, list) = (Authority::open(&directory.dir)?.revoke(&file)?, directory.dir.join(issue::REVOKED));
            let message =
                format!("revoked {} ({count} in total); distribute {} to every server", file.display(), list.display());
            output.done(&json!({ "revoked": count, "file": list }), &message)
        }
        CertsCommand::Show { files } => show(output, &files),
    }
}

/// Backs up a certificate before it is replaced, so that it can still be revoked. Returns the subject names for the new
/// certificate. These are the old certificate's names if `keeps_hosts` is set and the first name is unchanged, and
/// `names` otherwise.
fn replace(path: &Path, names: Vec<String>, keeps_hosts: bool) -> Result<Vec<String>, Failure> {
    let old = Summary::read(path)?.swap_remove(0);
    if old.is_authority {
        return Err(Failure::new(Exit::Usage, format!("{} is a root CA and is not overwritten", path.display())));
    }
    let copy = path.with_extension(format!("{:.8}.pem", hexadecimal(&old.serial)));
    std::fs::copy(path, &copy)?;
    print_stderr(&format!(
        "the previous certificate remains valid; to revoke it: scatterctl certs revoke {}",
        copy.display()
    ));
    Ok(if keeps_hosts && old.names.first() == names.first() { old.names } else { names })
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn show(output: &Output, files: &[PathBuf]) -> Result<(), Failure> {
    let (mut rows, mut documents) = (Vec::new(), Vec::new());
    for file in files {
        for Summary { subject, issuer, serial, names, validity, is_authority } in Summary::read(file)? {
            let [from, until] =
                [validity.from, validity.until].map(|at| humantime::format_rfc3339_seconds(at).to_string());
            let serial = hexadecimal(&serial);
            let left = format!("{:.0} %", validity.left(SystemTime::now()) * 100.0);
            let named = if is_authority { format!("root: {subject}") } else { names.join(", ") };
            rows.push(vec![file.display().to_string(), named, from[..10].to_owned(), until.clone(), left]);
            documents.push(json!({
                "file": file.display().to_string(), "subject": subject, "issuer": issuer, "serial": serial,
                "names": names, "from": from, "until": until, "authority": is_authority,
            }));
        }
    }
    if output.is_json() {
        return output.json(&json!({ "certificates": documents }));
    }
    output.table(&["FILE", "NAMES", "FROM", "UNTIL", "LEFT"], &rows)
}
