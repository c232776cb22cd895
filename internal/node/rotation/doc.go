// Package rotation does a node's part of the rotations of the keys that package identity describes.
//
// identity.Ring makes the decisions of the cluster. A Rotator decides what its node stores, asks and
// contributes, and in which order. It leaves files and connections to its Host, and runs on a
// tasks.Scheduler, also in tests/sim/groups.
package rotation
