// SPDX-License-Identifier: GPL-2.0
//! Obstacles in a systemd unit: its state, and what it would lose on the destination.

use super::obstacles;

obstacles! {
    NO_SUCH_UNIT, Refusal, Source, "T20", "no-such-unit",
        "there is no unit {object}",
        "check its name with systemctl list-units";
    SERVICE_BUSY, Refusal, Source, "T20", "service-busy",
        "systemd is starting, stopping or reloading {object}",
        "try again when it is running";
    SERVICE_STATE, Refusal, Source, "T20", "service-state",
        "systemd holds state of the service that cannot be migrated: {object}",
        "stop the service here, and start it on the destination";
    EXIT_STATUS_LOST, Risk, Source, "T20", "exit-status-lost",
        "the user's systemd would be no parent of {object}, and take a crash for a clean exit",
        "run it as a system service with User=, or as one process with Restart=always, without KillMode= or hooks";
    PID_PUBLISHED, Risk, Destination, "T3", "pid-published",
        "systemd or a tool would signal the destination's own process {object}",
        "restart the service, so that it gets another PID, or choose another host";
    SERVICE_CONDITION, Refusal, Destination, "T20", "service-condition",
        "the unit could not be started again on the destination: {object}",
        "meet that condition there, or remove it from the unit";
    SERVICE_DIFFERS, Refusal, Destination, "T20", "service-differs",
        "the unit would have other settings on the destination: {object}",
        "compare systemctl cat on both hosts, and make the settings equal";
}
