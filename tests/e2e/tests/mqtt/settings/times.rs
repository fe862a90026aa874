//! Expiry of sessions, and keep alive.

use super::*;

/// The session expiry in CONNACK, if there is one.
pub(super) fn told_expiry(tenant: &Tenant<'_>, seconds: u32) -> Option<u32> {
    let client = tenant.connect(Connect::v5("client").expiry(seconds));
    client.connack.find(|property| match property {
        Property::SessionExpiry(seconds) => Some(*seconds),
        _ => None,
    })
}

pub(super) fn told_keep_alive(tenant: &Tenant<'_>, seconds: u16) -> Option<u16> {
    let client = tenant.connect(Connect::v5("client").keep_alive(seconds));
    client.connack.find(|property| match property {
        Property::ServerKeepAlive(seconds) => Some(*seconds),
        _ => None,
    })
}

pub(super) fn expiry_max(tenant: &Tenant<'_>) {
    for (asked, told) in [
        (99, None),
        (100, None),
        (101, Some(100)),
        (u32::MAX, Some(100)),
    ] {
        assert_eq!(told_expiry(tenant, asked), told, "{asked}");
    }
}

pub(super) fn expiry_min(tenant: &Tenant<'_>) {
    for (asked, told) in [(0, None), (9, Some(10)), (10, None), (11, None)] {
        assert_eq!(told_expiry(tenant, asked), told, "{asked}");
    }
}

pub(super) fn expiry_v3(tenant: &Tenant<'_>) {
    // With an expiry of 0, a v3 session ends with its connection, even without Clean Session.
    let elsewhere = Tenant {
        name: "another",
        ..*tenant
    };
    for (tenant, stays) in [(tenant, false), (&elsewhere, true)] {
        let connect = || Connect::persistent(Version::V3, "v3");
        tenant.connect(connect()).disconnect();
        assert_eq!(tenant.connect(connect()).is_present, stays);
    }
}

pub(super) fn keep_alive_min(tenant: &Tenant<'_>) {
    for (asked, told) in [(0, None), (9, Some(10)), (10, None), (11, None)] {
        assert_eq!(told_keep_alive(tenant, asked), told, "{asked}");
    }
}

pub(super) fn keep_alive_max(tenant: &Tenant<'_>) {
    for (asked, told) in [(19, None), (20, None), (21, Some(20)), (0, Some(20))] {
        assert_eq!(told_keep_alive(tenant, asked), told, "{asked}");
    }
}
