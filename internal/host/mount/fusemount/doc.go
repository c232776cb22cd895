// Package fusemount implements package mount with package fusefs.
package fusemount
