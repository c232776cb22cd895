// Package describe formats the state of a node, a client and their history for people, as dfs status,
// dfs clock and dfs retention print it. It also has the forms of sizes, counts, times and names that
// all commands share. Scripts should read --json instead, which prints the types of package control.
package describe
