package main

import (
	"io"
	"net"
	"os"

	"dfs/internal/errs"
)

// notify tells systemd how the node is: READY=1 when the mount is there, so that it starts what needs that; see Type=notify in
// systemd.service(5). It does nothing where nobody wants to know.
func notify(state string) error {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return nil
	}
	conn, err := net.Dial("unixgram", socket)
	if err == nil {
		defer conn.Close()
		_, err = io.WriteString(conn, state)
	}
	if err != nil {
		return errs.Wrap(errs.IO, err, "tell systemd %s", state)
	}
	return nil
}
