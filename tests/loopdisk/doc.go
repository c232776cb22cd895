// Package loopdisk gives tests and benchmarks disks that they can break: ext4 filesystems on loop devices.
// It needs root, and the programs mkfs.ext4 and mount.
package loopdisk
