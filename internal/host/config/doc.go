// Package config defines the configuration of a node: its TOML form, defaults and validation. A client
// uses the same type for the settings that it shares with a node.
//
// # Invariants
//
//	ND1  Config.Validate reports all errors at once, each with its key, and depends only on the
//	     configuration.
package config
