// Package driver implements the Container Storage Interface (CSI), version 1, for dfs.
//
// The Controller creates and deletes volumes and snapshots, through a mount of the directory that has them all
// (package volumes). The Node mounts a volume once on each machine that needs it, as a client that is confined to it
// (package mounter), and binds that mount into each pod.
//
//	CreateVolume               a directory with a quota                    DeleteVolume revokes all its clients
//	ControllerPublishVolume    a record that the machine may mount it      Unpublish revokes that machine's client
//	NodeStageVolume            a token, a client and its mount             Unstage syncs, unmounts and revokes
//	NodePublishVolume          a bind mount
//
// Both have the token of an issuer, with which they admit and revoke those clients. A client's label is the name of
// its machine. So whoever repeats a call can revoke what a crashed attempt has left, without having kept any state.
//
// The text of an error ends with what to do about it, because Kubernetes shows it as an event.
package driver
