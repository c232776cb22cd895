// Package transfertest has a transfer.Staging in memory, for tests and simulators.
package transfertest
