package main

import "github.com/coreos/go-systemd/v22/daemon"

// notify sends a state such as READY=1 to systemd; see sd_notify(3). It does nothing if the process
// is not a Type=notify service.
func (e *env) notify(state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		e.say("send %s to systemd: %v", state, err)
	}
}
