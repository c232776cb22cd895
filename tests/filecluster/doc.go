// Package filecluster runs the filesystem's state machines on a routertest.Cluster, for the tests of the
// router, the gateway and moves. Those packages must not depend on the filesystem themselves.
package filecluster
