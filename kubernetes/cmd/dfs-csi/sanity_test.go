package main

import (
	"testing"

	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"
)

// TestSanity runs csi-sanity, the conformance suite of the CSI specification. It can run only once in a process.
func TestSanity(t *testing.T) {
	if sanityHasRun {
		t.Log("the suite has run already")
		return
	}
	sanityHasRun = true
	t.Parallel()
	w := newWorld(t, 1)
	c := sanity.NewTestConfig()
	c.Address, c.ControllerAddress = w.node.endpoint(), w.controller.endpoint()
	c.TargetPath, c.StagingPath = w.path("one", "target"), w.path("one", "staging")
	sanity.Test(t, c)
	w.wantNoLeftovers()
}

var sanityHasRun bool
