//! The requests and flags that all kinds of ACL object share.

use nomadd_api::{ApiError, Request, encode_path_segment};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::command::job::requests;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::Table;

/// The flags of `create` and `update`: the object's fields and the output format.
#[derive(Debug, clap::Args)]
pub struct EditArgs<F: clap::Args> {
    #[command(flatten)]
    pub fields: F,
    #[command(flatten)]
    pub output: OutputFlags,
}

/// A kind of ACL object, with its routes and the wording of Nomad's messages.
#[derive(Clone, Copy, Debug)]
pub struct AclResource {
    /// The route of one object below `/v1/acl/`, such as `role`.
    pub route: &'static str,
    /// The route of the list below `/v1/acl/`, such as `roles`.
    pub list_route: &'static str,
    /// The name in errors, such as `ACL role`.
    pub singular: &'static str,
    /// The name in errors about the list.
    pub plural: &'static str,
    /// The verb in errors about reading one object.
    pub read_verb: &'static str,
    /// The output for an empty list.
    pub empty_list_message: &'static str,
}

impl AclResource {
    /// Returns the path of one object. An empty ID is rejected, because it would name the route that creates objects.
    pub fn path(self, id: &str) -> Result<String, Failure> {
        if id.is_empty() {
            return Err(Failure::new(format!(
                "The name or ID of the {} is empty: is a variable not set?",
                self.singular
            )));
        }
        Ok(format!("/v1/acl/{}/{}", self.route, encode_path_segment(id)))
    }

    /// Creates an object. The servers generate its ID unless one is given.
    pub async fn create<T: Serialize + DeserializeOwned>(
        self,
        id: Option<&str>,
        object: &T,
        context: &Context,
    ) -> Result<T, Failure> {
        let path = id.map_or_else(|| Ok(format!("/v1/acl/{}", self.route)), |id| self.path(id))?;
        requests::call_with_body(context, Request::put(path), object, &format!("creating {}", self.singular)).await
    }

    /// Reads an object.
    pub async fn read<T: DeserializeOwned>(self, id: &str, context: &Context) -> Result<T, Failure> {
        requests::call(context, Request::get(self.path(id)?), &format!("{} {}", self.read_verb, self.singular)).await
    }

    /// Reads an object, changes it and writes it back.
    pub async fn update<T: Serialize + DeserializeOwned>(
        self,
        id: &str,
        context: &Context,
        change: impl FnOnce(T) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let object = change(self.read(id, context).await?)?;
        requests::call_with_body(context, Request::put(self.path(id)?), &object, &format!("updating {}", self.singular))
            .await
    }

    /// Deletes an object and prints `confirmation`.
    pub async fn delete(self, id: &str, confirmation: &str, context: &Context) -> CommandResult {
        requests::call::<IgnoredAny>(context, Request::delete(self.path(id)?), &format!("deleting {}", self.singular))
            .await?;
        println!("{confirmation}");
        Ok(0)
    }

    /// Lists objects. `-json` prints the response unchanged, since list entries have fewer fields than the objects.
    pub async fn list<T: DeserializeOwned>(
        self,
        output: &OutputFlags,
        context: &Context,
        format_table: impl FnOnce(&[T]) -> Table,
    ) -> CommandResult {
        let (request, action) =
            (Request::get(format!("/v1/acl/{}", self.list_route)), format!("listing {}", self.plural));
        let objects: Option<Vec<serde_json::Value>> = requests::call(context, request, &action).await?;
        let objects = objects.unwrap_or_default();
        if !output.print_if_formatted(&objects)? {
            let objects: Vec<T> = serde_json::from_value(objects.into())
                .map_err(|error| Failure::from_api_error(&action, &ApiError::Decode(error)))?;
            println!(
                "{}",
                if objects.is_empty() { self.empty_list_message.to_owned() } else { format_table(&objects).render() }
            );
        }
        Ok(0)
    }

    /// Fails for the first flag that is marked as missing.
    pub fn require_flags(self, flags: &[(&str, bool)]) -> Result<(), Failure> {
        match flags.iter().find(|(_, is_missing)| *is_missing) {
            Some((flag, _)) => Err(Failure::new(format!("An {} needs the -{flag} flag", self.singular))),
            None => Ok(()),
        }
    }
}
