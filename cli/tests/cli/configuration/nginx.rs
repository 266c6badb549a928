//! nginx gets a file of its `conf.d` from `render`. It listens on a socket in its folder, and on no port.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use vaylix_testkit::process::{Process, isolated};
use vaylix_testkit::{skip, wait};

use super::{Folder, await_line, server_with, set};

/// Debian's folder for it is not on the path of all users.
const PLACES: [&str; 2] = ["nginx", "/usr/sbin/nginx"];

const MAIN: &str = "
    daemon off; pid nginx.pid; error_log stderr; events {}
    http {
        access_log off;
        client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
        include conf.d/*.conf;
    }";

const TEMPLATE: &str =
    "server { listen unix:socket; client_max_body_size {{ keys.size }}; return 200 '{{ keys.size }}'; }\n";

/// Ends the workers too when it is dropped.
struct Nginx(Process);

impl Drop for Nginx {
    fn drop(&mut self) {
        // It may have ended by itself.
        drop(self.0.signal("TERM"));
        drop(self.0.wait());
    }
}

fn answer(folder: &Folder) -> Option<String> {
    let mut connection = UnixStream::connect(folder.0.path().join("socket")).ok()?;
    connection.write_all(b"GET / HTTP/1.0\r\n\r\n").ok()?;
    let mut answer = String::new();
    connection.read_to_string(&mut answer).ok()?;
    Some(answer.split_once("\r\n\r\n")?.1.to_owned())
}

#[test]
fn nginx_survives_a_bad_value_and_a_restart() {
    let Some(program) = PLACES.into_iter().find(|program| skip::can_run(&[program, "-v"])) else {
        return skip::report("nginx is not installed");
    };
    let (server, mut connection) = server_with(&[("web/size", "1m")]);
    let folder = Folder::new();
    std::fs::create_dir(folder.0.path().join("conf.d")).unwrap();
    folder.write("nginx.conf", MAIN);
    folder.write("template", TEMPLATE);
    let nginx = format!("{program} -e stderr -p \"$PWD\" -c nginx.conf");
    let start_nginx = || {
        let mut command = isolated("sh");
        command.args(["-c", &format!("exec {nginx}")]).current_dir(&folder.0);
        Nginx(Process::spawn(command).unwrap())
    };
    let await_answer = |text: &str| wait::until(text, || answer(&folder).filter(|found| found == text));
    let check = format!("{nginx} -t");
    let reload = format!("{nginx} -s reload");
    let render = ["render", "template", "--prefix", "web/", "--to", "conf.d/site.conf", "--check", &check];

    assert_eq!(folder.finish(&server, &[&render[..], &["--once"]].concat()).1, Some(0));
    let running = start_nginx();
    await_answer("1m");
    let following = [&render[..], &["--exec", &reload]].concat();
    let mut client = folder.start(&server, &following);
    set(&mut connection, &[("web/size", "2m")]);
    await_answer("2m");

    set(&mut connection, &[("web/size", "10 MB")]);
    await_line(&client, "site.conf is unchanged: the --check command exited with status 1");
    await_answer("2m");
    // The machine restarts, and the value is still bad.
    client.signal("TERM").unwrap();
    client.wait().unwrap();
    drop(running);
    assert_eq!(folder.finish(&server, &following).1, Some(1));
    let _running = start_nginx();
    await_answer("2m");

    set(&mut connection, &[("web/size", "3m")]);
    let _client = folder.start(&server, &following);
    await_answer("3m");
}
