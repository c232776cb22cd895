package policy

import (
	"cmp"
	"go/ast"
	"go/parser"
	"reflect"
	"strconv"
	"strings"
	"testing"
)

// The CBOR library silently leaves out all fields of a struct that share a key. Package tagged
// notices that only when it meets the type, and the other users of the library never do.
func TestFieldsHaveDistinctKeys(t *testing.T) {
	for _, p := range packages(t) {
		for _, s := range sources(t, p) {
			ast.Inspect(s.file, func(n ast.Node) bool {
				if key := repeatedKey(n); key != "" {
					t.Errorf("%s: several fields have the key %s", s.at(n), key)
				}
				return !s.test
			})
		}
	}
}

func TestRepeatedKeyIsFound(t *testing.T) {
	for fields, want := range map[string]string{
		"A int `cbor:\"1,keyasint\"`; B int `cbor:\"1,keyasint,omitempty\"`": "1",
		"A, B int `cbor:\"2,keyasint\"`":                                     "2",
		"A int; B int `json:\"A\"`":                                          "A",
		"T `cbor:\"3,keyasint\"`; B int `cbor:\"3,keyasint\"`":               "3",
		"A, B int `cbor:\"-\"`; C, D int `cbor:\",omitempty\"`; _, _ int":    "",
	} {
		expr, err := parser.ParseExpr("struct{" + fields + "}")
		if got := repeatedKey(expr); err != nil || got != want {
			t.Errorf("%s: got %q, %v; want %q", fields, got, err, want)
		}
	}
}

// repeatedKey returns a CBOR key that several fields of a struct type have, or "". It does not see
// the fields that an embedded struct contributes.
func repeatedKey(n ast.Node) string {
	structure, ok := n.(*ast.StructType)
	if !ok {
		return ""
	}
	used := map[string]bool{}
	for _, field := range structure.Fields.List {
		for _, key := range keysOf(field) {
			if used[key] && key != "" && key != "-" {
				return key
			}
			used[key] = true
		}
	}
	return ""
}

// keysOf returns the keys of the fields in one declaration.
func keysOf(field *ast.Field) (keys []string) {
	declared := ""
	if field.Tag != nil {
		text, _ := strconv.Unquote(field.Tag.Value) // the parser has checked the literal
		tag := reflect.StructTag(text)
		declared, _, _ = strings.Cut(cmp.Or(tag.Get("cbor"), tag.Get("json")), ",")
	}
	if len(field.Names) == 0 {
		return []string{declared}
	}
	for _, name := range field.Names {
		if name.IsExported() {
			keys = append(keys, cmp.Or(declared, name.Name))
		}
	}
	return keys
}
