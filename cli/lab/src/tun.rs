//! Checks that routers will be able to create their TAP. This runs before a lab is built, because nothing works without
//! `/dev/net/tun`, and the remedy is outside the lab.

use std::fs::File;
use std::io::{self, ErrorKind};

use anyhow::{Context, Result, bail};

const DEVICE: &str = "/dev/net/tun";

/// Fails with advice if `/dev/net/tun` cannot be opened.
pub(crate) fn check() -> Result<()> {
    explain_failure(File::options().read(true).write(true).open(DEVICE).map(drop))
}

fn explain_failure(opened: io::Result<()>) -> Result<()> {
    /// ENXIO and ENODEV: a device file without a driver behind it.
    const NO_DRIVER: [i32; 2] = [6, 19];
    match opened {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            bail!("this user may not open {DEVICE}: run as root, or allow it with `sudo chmod 0666 {DEVICE}`")
        }
        Err(error)
            if error.kind() == ErrorKind::NotFound
                || error.raw_os_error().is_some_and(|number| NO_DRIVER.contains(&number)) =>
        {
            bail!(
                "there is no {DEVICE}: load the driver with `modprobe tun`; in a container, start it with \
                 `--device {DEVICE}`; to try the lab's hosts and containers alone, use `weft lab up --no-router`"
            )
        }
        opened => opened.with_context(|| format!("cannot open {DEVICE}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_error_of_the_tun_device_names_its_remedy() {
        let words = |number| explain_failure(Err(io::Error::from_raw_os_error(number))).unwrap_err().to_string();
        assert!(words(13).contains("chmod 0666 /dev/net/tun"));
        assert!(words(2).contains("modprobe tun") && words(19).contains("modprobe tun"));
        assert!(words(24).contains("cannot open /dev/net/tun"));
        assert!(explain_failure(Ok(())).is_ok());
    }
}
