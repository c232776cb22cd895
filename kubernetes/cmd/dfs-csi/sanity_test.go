package main

import (
	"flag"
	"testing"

	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"
)

// TestSanity runs csi-sanity, the conformance suite of the CSI specification.
func TestSanity(t *testing.T) {
	// Its framework, Ginkgo, would end the process, and leave the clusters of the other tests running.
	flag.Visit(func(f *flag.Flag) {
		if f.Name == "test.parallel" || f.Name == "test.count" && f.Value.String() != "1" {
			t.Fatalf("csi-sanity cannot run with -%s; add -skip TestSanity", f.Name)
		}
	})
	t.Parallel()
	w := newWorld(t, 1)
	c := sanity.NewTestConfig()
	c.Address, c.ControllerAddress = w.node.endpoint(), w.controller.endpoint()
	c.TargetPath, c.StagingPath = w.path("one", "target"), w.path("one", "staging")
	sanity.Test(t, c)
	w.wantNoLeftovers()
}
