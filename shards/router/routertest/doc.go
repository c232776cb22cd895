// Package routertest runs routers and groups in one process, for tests. Each group has one replica
// with an in-memory log and index, and the links between routers can be held and broken. Groups with
// several replicas are the business of the simulator.
//
// # Guarantees
//
//   - A link delivers messages in order, and breaking it loses those that it was holding.
package routertest
