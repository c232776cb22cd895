package main

import (
	"strings"

	"github.com/coreos/go-systemd/v22/daemon"

	"dfs/internal/leaf/hint"
)

// notify sends a state such as READY=1 to systemd; see sd_notify(3). It does nothing if the process
// is not a Type=notify service.
func (e *env) notify(state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		e.say("send %s to systemd: %v", state, err)
	}
}

// notifyFailure makes systemctl status show why a service has exited. err may be nil.
func (e *env) notifyFailure(err error) {
	if err != nil && !e.printFingerprint {
		e.notify("STATUS=" + strings.ReplaceAll(hint.Text(err), "\n", "; "))
	}
}
