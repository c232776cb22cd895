package main

import (
	"github.com/coreos/go-systemd/v22/daemon"

	"dfs/internal/leaf/errs"
)

// notify sends a state such as READY=1 to systemd; see sd_notify(3). It does nothing if the process
// is not a Type=notify service.
func notify(state string) error {
	if _, err := daemon.SdNotify(false, state); err != nil {
		return errs.Wrap(errs.IO, err, "send %s to systemd", state)
	}
	return nil
}
