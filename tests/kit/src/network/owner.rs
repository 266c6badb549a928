//! Finds the process that owns a socket, on Linux.

use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};

// The numbers of netlink(7) and sock_diag(7).
const AF_INET: u8 = 2;
const AF_NETLINK: i32 = 16;
const IPPROTO_TCP: u8 = 6;
const NETLINK_SOCK_DIAG: i32 = 4;
const NLM_F_REQUEST: u16 = 1;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The bytes of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 16 + 56;
/// The offset of `idiag_inode` in an answer: `nlmsghdr`, then `inet_diag_msg`.
const INODE_OFFSET: usize = 16 + 68;

/// Which of `processes` owns the socket connected from `local` to `remote`; both on this machine, IPv4.
pub(super) fn find(processes: &[Option<u32>], local: SocketAddr, remote: SocketAddr) -> Option<usize> {
    // The table is for kernels without sock_diag. It lists all connections of the machine, which takes milliseconds.
    let inode = inode_from_kernel(local, remote)
        .or_else(|| inode_in_table(&fs::read_to_string("/proc/net/tcp").ok()?, local, remote))?;
    let name = format!("socket:[{inode}]");
    processes.iter().position(|process| {
        let Some(files) = process.and_then(|id| fs::read_dir(format!("/proc/{id}/fd")).ok()) else {
            return false;
        };
        files
            .flatten()
            .any(|file| fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == name.as_str()))
    })
}

/// Asks the kernel for the inode of this one socket.
fn inode_from_kernel(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else { return None };
    let request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        // Sequence number and sender.
        &[0; 8],
        &[AF_INET, IPPROTO_TCP, 0, 0],
        // In any state.
        &[0xff; 4],
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        // Each address has the room of one of IPv6.
        &local.ip().octets(),
        &[0; 12],
        &remote.ip().octets(),
        &[0; 12],
        // On any interface, with any cookie.
        &[0; 4],
        &[0xff; 8],
    ];
    let mut kernel =
        Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(Protocol::from(NETLINK_SOCK_DIAG))).ok()?;
    kernel.write_all(&request.concat()).ok()?;
    let mut buffer = [0; 1024];
    let length = kernel.read(&mut buffer).ok()?;
    let answer = &buffer[..length];
    // An error is a message of another type.
    if answer.get(4..6)? != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        return None;
    }
    Some(u32::from_ne_bytes(*answer.get(INODE_OFFSET..)?.first_chunk()?).into())
}

/// The socket's inode in a table of connections: number, local and remote address, state, queues, timer,
/// retransmissions, user, timeout, inode.
fn inode_in_table(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let (local, remote) = (in_table_format(local)?, in_table_format(remote)?);
    table.lines().find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let ends = (fields.next()?, fields.next()?);
        (ends == (local.as_str(), remote.as_str())).then(|| fields.nth(6)?.parse().ok())?
    })
}

/// An address in the format of the table: the bytes as one number in native byte order, and the port.
fn in_table_format(address: SocketAddr) -> Option<String> {
    match address.ip() {
        IpAddr::V4(ip) => Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(ip.octets()), address.port())),
        IpAddr::V6(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
    fn each_end_of_a_connection_has_its_own_inode_and_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (far, _) = listener.accept().unwrap();
        for end in [near, far].each_ref() {
            let (local, remote) = (end.local_addr().unwrap(), end.peer_addr().unwrap());
            assert_eq!(find(&[None, Some(std::process::id())], local, remote), Some(1));
            assert_eq!(find(&[None], local, remote), None);
            match inode_from_kernel(local, remote) {
                Some(inode) => assert_eq!(inode, rustix::fs::fstat(end).unwrap().st_ino),
                None => crate::skip::report("this kernel has no sock_diag"),
            }
        }
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn the_table_is_read() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   \
                     0: 0100007F:1F90 0100007F:0050 01 00000000:00000000 00:00000000 00000000  1000        0 4711 1 0\n";
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        assert_eq!(inode_in_table(table, at(8080), at(80)), Some(4711));
        assert_eq!(inode_in_table(table, at(80), at(8080)), None);
    }
}
