// Package rowspy shows tests which rows a state machine reads and writes.
package rowspy
