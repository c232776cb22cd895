// Package rewrite changes a JSON value without losing the fields that only a later release knows.
//
// Package encoding/json skips unknown fields. So a program that decodes a record, changes one field and
// encodes the record again would delete all that a newer program has added to the record.
package rewrite
