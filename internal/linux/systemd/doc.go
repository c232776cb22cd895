// Package systemd words the commands in hints so that they fit the machine. If systemd runs the node of a
// data directory, as after the package was installed, they go through systemctl: a node that is started by
// hand there would end with its terminal, and keep the service from starting.
package systemd
