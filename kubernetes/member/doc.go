// Package member runs a node of dfs as a pod of a StatefulSet.
//
// The pods are a [membership.List]: they know each other's names and share a secret. A pod with an empty
// volume asks the others for a token. If the cluster had a node at its address, the token replaces that node,
// unless files would be lost. The first pod founds the cluster only when all pods run and are empty. It
// also checks that the Secret below tells of no earlier cluster. Each step can be repeated after a crash.
//
// The chart mounts a ConfigMap with these files:
//
//	addresses  HOST:PORT of each pod, separated by white space
//	hold       those of the pods that must not run their node, so that an operator can work on its directory
//
// A pod follows changes of hold, and of addresses until it has a node.
//
// One running node keeps a Secret up to date. It has the issuer token with which the driver reaches the
// cluster, and the addresses of the nodes, by which the chart refuses to drop a pod that is still a member.
//
// Each pod also records the format of its data in that Secret. Before Helm changes anything, a hook runs
// [CheckFormats] in the new image.
//
// [Ready] and [Alive] are the probes.
package member
