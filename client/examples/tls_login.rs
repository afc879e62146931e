//! Connects with TLS and logs in. The password is in the variable `APP_PASSWORD`, because other users of the machine
//! can read a command line.
//!
//! ```text
//! cargo run -p holdfast-client --example tls_login -- https://127.0.0.1:2379 ca.pem ann
//! ```

use holdfast_client::{Client, Code, Login, Options, Tls};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [endpoints, ca_file, user] = args.as_slice() else {
        return Err("usage: tls_login ENDPOINTS CA_FILE USER".into());
    };
    let password = std::env::var("APP_PASSWORD").map_err(|_| "password missing; set APP_PASSWORD")?;

    let options = Options {
        // Add `.identity_files(certificate, key)` if the servers require a client certificate.
        tls: Some(Tls::new().ca_file(ca_file)),
        // The client fetches a token, and a new one when it expires.
        login: Some(Login { user: user.clone(), password }),
        ..Options::default()
    };
    let client = Client::connect(endpoints.split(','), options)?;

    for key in [format!("users/{user}/greeting"), "admin/greeting".to_owned()] {
        match client.put(key.as_str(), "hello").await {
            Ok(_) => println!("{key}: written"),
            Err(error) if error.code() == Some(Code::PermissionDenied) => println!("{key}: not permitted"),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
