//! Describes and creates ACLs.

use std::ptr;
use std::time::Duration;

use rdkafka_sys::{
    rd_kafka_AclOperation_t as NativeOperation, rd_kafka_AclPermissionType_t as Permission,
    rd_kafka_ResourcePatternType_t as Pattern, rd_kafka_ResourceType_t as Resource,
};
use tidewire_copy::Acl;
use tidewire_copy::facts::AclOperation;
use tidewire_delivery::acl_command::AclResource;

use super::accessors::{self, AclBindingRef};
use super::client::NativeClient;
use super::error::error_of;
use super::pointer::OwnedPointer;
use super::request::NativeRequest;
use super::{c_string, sys};
use crate::fault::KafkaError;

impl NativeClient {
    /// Returns all ACLs of one resource type for `operation` (Kafka 0.11 or later). librdkafka 2.12
    /// returns an empty list if the request is denied. It also allocates stack space for each ACL,
    /// so request only the operations needed.
    pub(crate) fn acls(
        &self,
        resource: AclResource,
        operation: AclOperation,
        timeout: Duration,
    ) -> Result<Vec<Acl>, KafkaError> {
        let resource = match resource {
            AclResource::Topic => Resource::RD_KAFKA_RESOURCE_TOPIC,
            AclResource::Group => Resource::RD_KAFKA_RESOURCE_GROUP,
            AclResource::TransactionalId => Resource::RD_KAFKA_RESOURCE_TRANSACTIONAL_ID,
        };

        // SAFETY: null matches any name, and no error text is written to a null buffer.
        let native = unsafe {
            sys::rd_kafka_AclBindingFilter_new(
                resource,
                ptr::null(),
                Pattern::RD_KAFKA_RESOURCE_PATTERN_ANY,
                ptr::null(),
                ptr::null(),
                native_of(operation),
                Permission::RD_KAFKA_ACL_PERMISSION_TYPE_ANY,
                ptr::null_mut(),
                0,
            )
        };
        // SAFETY: the filter was just created and has no other owner.
        let filter = unsafe {
            OwnedPointer::or_invalid(native, sys::rd_kafka_AclBinding_destroy, "an ACL filter")
        }?;

        let describe = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBEACLS;
        let request = NativeRequest::new(self, describe, timeout);
        // SAFETY: all four pointers are valid, and the request copies its arguments.
        unsafe {
            sys::rd_kafka_DescribeAcls(
                self.ptr(),
                filter.ptr(),
                request.options_ptr(),
                request.queue_ptr(),
            );
        };
        let response = request.wait(timeout)?;

        let result = sys::rd_kafka_event_DescribeAcls_result;
        // SAFETY: both accessors belong to this request.
        let acls = unsafe { response.items(result, sys::rd_kafka_DescribeAcls_result_acls) }?;
        Ok(acls.into_iter().map(acl_from_native).collect())
    }

    /// Creates topic ACLs (Kafka 0.11 or later). Existing ACLs are unaffected.
    pub(crate) fn add_topic_acls(&self, acls: &[Acl], timeout: Duration) -> Result<(), KafkaError> {
        let acls = acls.iter().map(binding).collect::<Result<Vec<_>, _>>()?;
        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_CREATEACLS;
        let request = NativeRequest::new(self, operation, timeout);
        // SAFETY: the function matches the operation.
        unsafe { request.start(sys::rd_kafka_CreateAcls, &acls) };
        let response = request.wait(timeout)?;

        let result = sys::rd_kafka_event_CreateAcls_result;
        // SAFETY: both accessors belong to this request.
        let outcomes = unsafe { response.items(result, sys::rd_kafka_CreateAcls_result_acls) }?;
        let first_error = outcomes
            .into_iter()
            .find_map(|outcome| error_of(accessors::rd_kafka_acl_result_error(outcome)?));
        first_error.map_or(Ok(()), Err)
    }
}

fn acl_from_native(acl: AclBindingRef<'_>) -> Acl {
    let pattern = accessors::rd_kafka_AclBinding_resource_pattern_type(acl);
    let permission = accessors::rd_kafka_AclBinding_permission_type(acl);
    Acl {
        name: accessors::rd_kafka_AclBinding_name(acl).to_text(),
        principal: accessors::rd_kafka_AclBinding_principal(acl).to_text(),
        host: accessors::rd_kafka_AclBinding_host(acl).to_text(),
        prefixed: pattern == Pattern::RD_KAFKA_RESOURCE_PATTERN_PREFIXED as u32,
        operation: operation_of(accessors::rd_kafka_AclBinding_operation(acl)),
        allows: permission == Permission::RD_KAFKA_ACL_PERMISSION_TYPE_ALLOW as u32,
    }
}

fn binding(acl: &Acl) -> Result<OwnedPointer<sys::rd_kafka_AclBinding_t>, KafkaError> {
    let name = c_string(&acl.name)?;
    let principal = c_string(&acl.principal)?;
    let host = c_string(&acl.host)?;
    let pattern = if acl.prefixed {
        Pattern::RD_KAFKA_RESOURCE_PATTERN_PREFIXED
    } else {
        Pattern::RD_KAFKA_RESOURCE_PATTERN_LITERAL
    };
    let permission = if acl.allows {
        Permission::RD_KAFKA_ACL_PERMISSION_TYPE_ALLOW
    } else {
        Permission::RD_KAFKA_ACL_PERMISSION_TYPE_DENY
    };
    // SAFETY: the strings are valid and are copied; no error text is written to a null buffer.
    let native = unsafe {
        sys::rd_kafka_AclBinding_new(
            Resource::RD_KAFKA_RESOURCE_TOPIC,
            name.as_ptr(),
            pattern,
            principal.as_ptr(),
            host.as_ptr(),
            native_of(acl.operation),
            permission,
            ptr::null_mut(),
            0,
        )
    };
    // SAFETY: the binding was just created and has no other owner.
    unsafe { OwnedPointer::or_invalid(native, sys::rd_kafka_AclBinding_destroy, "an ACL binding") }
}

const OPERATIONS: [(AclOperation, NativeOperation); 9] = [
    (AclOperation::All, NativeOperation::RD_KAFKA_ACL_OPERATION_ALL),
    (AclOperation::Read, NativeOperation::RD_KAFKA_ACL_OPERATION_READ),
    (AclOperation::Write, NativeOperation::RD_KAFKA_ACL_OPERATION_WRITE),
    (AclOperation::Create, NativeOperation::RD_KAFKA_ACL_OPERATION_CREATE),
    (AclOperation::Delete, NativeOperation::RD_KAFKA_ACL_OPERATION_DELETE),
    (AclOperation::Alter, NativeOperation::RD_KAFKA_ACL_OPERATION_ALTER),
    (AclOperation::Describe, NativeOperation::RD_KAFKA_ACL_OPERATION_DESCRIBE),
    (AclOperation::DescribeConfigs, NativeOperation::RD_KAFKA_ACL_OPERATION_DESCRIBE_CONFIGS),
    (AclOperation::AlterConfigs, NativeOperation::RD_KAFKA_ACL_OPERATION_ALTER_CONFIGS),
];

/// Converts a librdkafka ACL operation code.
pub(super) fn operation_of(native: u32) -> AclOperation {
    let known = OPERATIONS.iter().find(|(_, code)| *code as u32 == native);
    known.map_or(AclOperation::Other, |(operation, _)| *operation)
}

fn native_of(operation: AclOperation) -> NativeOperation {
    let known = OPERATIONS.iter().find(|(candidate, _)| *candidate == operation);
    known.map_or(NativeOperation::RD_KAFKA_ACL_OPERATION_UNKNOWN, |(_, native)| *native)
}
