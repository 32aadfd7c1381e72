//! Properties: a few values that an application stores with a log.

use std::collections::BTreeMap;

use bytes::Bytes;
use inkfast_catalog::CatalogError;
use inkfast_catalog::access::Right;
use inkfast_metastore::Version;
use inkfast_protocol::LedgerId;

use super::Log;
use crate::Error;

/// The maximum total size of the names and values.
const BYTES_MAX: usize = 16 << 10;

/// The properties of a log as they were read. Change the values, and pass them to [`Log::set_properties`].
///
/// Properties are metadata, which ACLs do not keep secret.
///
/// ```
/// # use inkfast_testing::Cluster;
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = Cluster::start(3).await?;
/// # let log = cluster.client().await?.log("orders");
/// # log.take_over().await?;
/// let mut properties = log.properties().await?;
/// properties.values.insert("schema".to_owned(), "7".into());
/// log.set_properties(&mut properties).await?; // fails if another client has changed them since
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Properties {
    /// The values by name: at most 16 KiB, including the names.
    pub values: BTreeMap<String, Bytes>,
    log: LedgerId,
    version: Option<Version>,
}

impl Properties {
    /// Fails if the properties are too large to be stored.
    #[doc(hidden)]
    pub fn check_size(&self) -> Result<(), Error> {
        let bytes: usize = self.values.iter().map(|(name, value)| name.len() + value.len()).sum();
        if bytes > BYTES_MAX {
            return Err(Error::Invalid(format!(
                "properties of {bytes} bytes exceed the limit of {BYTES_MAX}"
            )));
        }
        Ok(())
    }

    /// Returns the id of the log and the version, which is 0 if the properties were never set.
    #[doc(hidden)]
    pub fn revision(&self) -> (u64, u64) {
        (self.log.get(), self.version.map_or(0, Version::get))
    }

    /// Returns properties as if they were read at a [revision](Self::revision).
    #[doc(hidden)]
    pub fn at_revision(values: BTreeMap<String, Bytes>, log: u64, version: u64) -> Option<Self> {
        let version = (version > 0).then_some(Version::new(version));
        Some(Self { values, log: LedgerId::new(log)?, version })
    }
}

impl Log {
    /// Returns the log's properties. A new log has none.
    pub async fn properties(&self) -> Result<Properties, Error> {
        let read = async {
            let log = self.metadata().await?.value.id;
            let (version, values) = self.client.catalog().properties(&self.name, log).await?;
            Ok(Properties { values, log, version })
        };
        self.client.runtime().run(read).await
    }

    /// Replaces the log's properties by compare-and-set, and updates the version in `properties`. Requires the
    /// permission to write the log.
    ///
    /// Fails with [`Error::PropertiesChanged`] if they have changed since they were read. That includes a change
    /// by an earlier call that has timed out.
    pub async fn set_properties(&self, properties: &mut Properties) -> Result<(), Error> {
        properties.check_size()?;
        let Properties { values, log: log_id, version } = properties;
        let catalog = self.client.catalog();
        let store = async {
            loop {
                let log = self.metadata_of(*log_id).await?;
                match catalog.set_properties((&self.name, &log), *version, values).await {
                    Err(CatalogError::Conflict { .. }) => {
                        // If the properties are unchanged, the conflict was with a change of the log, so try again.
                        let (stored_version, _) = catalog.properties(&self.name, *log_id).await?;
                        if stored_version != *version {
                            return Err(Error::PropertiesChanged(self.name.to_string()));
                        }
                    }
                    outcome => return Ok(outcome?),
                }
            }
        };

        let new_version =
            self.with_permission_hint(&[Right::Write], self.client.runtime().run(store)).await?;
        *version = Some(new_version);
        Ok(())
    }
}
