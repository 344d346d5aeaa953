package exactjson

import (
	"cmp"
	"encoding"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"fmt"
	"reflect"
	"slices"
	"unicode/utf8"
)

// Below the 128 levels that the coordinator reads. It also ends a cycle of unexported fields.
const maxDepth = 100

// comparison finds the first difference between a value and what its JSON decodes to. Unlike
// [reflect.DeepEqual], it says where that is, takes an empty slice or map for nil, and respects Equal and Cmp.
type comparison struct {
	ignoresTypes bool // of the values in interfaces
	depth        int
}

func (c comparison) compare(original, decoded reflect.Value, path string) error {
	if isEqual, isKnown := askEqual(original, decoded); isKnown {
		return unless(isEqual, path, "comes back different")
	}
	kind := original.Kind()
	if kind != reflect.Pointer && kind != reflect.Interface {
		if c.depth++; c.depth > maxDepth {
			return fmt.Errorf("it is nested more than %d levels deep; flatten it", maxDepth)
		}
	}
	switch kind {
	case reflect.Pointer, reflect.Interface:
		return c.compareTargets(original, decoded, path)
	case reflect.Struct:
		return c.compareFields(original, decoded, path)
	case reflect.Slice, reflect.Array:
		err := unless(original.Len() == decoded.Len(), path, "comes back with another length")
		for i := 0; err == nil && i < original.Len(); i++ {
			err = c.compare(original.Index(i), decoded.Index(i), path+"[]")
		}
		return err
	case reflect.Map:
		err := unless(original.Len() == decoded.Len(), path, "comes back with other keys")
		for entry := original.MapRange(); err == nil && entry.Next(); {
			found := decoded.MapIndex(entry.Key())
			if err = unless(found.IsValid(), path, "comes back with other keys; use strings in UTF-8"); err == nil {
				err = c.compare(entry.Value(), found, path+"[]")
			}
		}
		return err
	case reflect.Func:
		return unless(original.IsNil(), path, "is a function")
	case reflect.String:
		if original.String() != decoded.String() && !utf8.ValidString(original.String()) {
			return changed(path, "is not UTF-8; use a []byte")
		}
	}
	return unless(original.Equal(decoded), path, "comes back different")
}

func (c comparison) compareTargets(original, decoded reflect.Value, path string) error {
	switch {
	case original.IsNil():
		return unless(decoded.IsNil(), path, "is nil, but does not come back as nil")
	case c.ignoresTypes && original.Kind() == reflect.Interface && original.CanInterface():
		encoded, err := c.encode(original.Elem(), path)
		return cmp.Or(err, unless(!decoded.IsNil() || string(encoded) == Null, path, "comes back as nil"))
	case decoded.IsNil():
		return changed(path, "comes back as nil")
	case original.Elem().Type() != decoded.Elem().Type():
		return changed(path, fmt.Sprintf("has the type %v, but `any` gets it back as %v; use a struct of typed fields",
			original.Elem().Type(), decoded.Elem().Type()))
	}
	return c.compare(original.Elem(), decoded.Elem(), path)
}

func (c comparison) compareFields(original, decoded reflect.Value, path string) error {
	for i := range original.NumField() {
		field, from, to := original.Type().Field(i), original.Field(i), decoded.Field(i)
		at := path + "." + field.Name
		if err := c.compare(from, to, at); err != nil {
			isSkipped := field.Tag.Get("json") == "-" || !(field.IsExported() || field.Anonymous)
			if isSkipped && to.IsZero() {
				return changed(at, `is left out; export the field, and do not tag it json:"-"`)
			}
			return err
		}
	}
	return nil
}

// askEqual uses the type's own equality, as time.Time, big.Int and decimals have one.
func askEqual(original, decoded reflect.Value) (isEqual, isKnown bool) {
	if !original.CanInterface() || original.Kind() == reflect.Interface ||
		(original.Kind() == reflect.Pointer && (original.IsNil() || decoded.IsNil())) {
		return false, false
	}
	if _, ok := original.Interface().(json.RawMessage); ok {
		// Only its white space changes, unless it is left out.
		return true, decoded.Len() > 0
	}
	if original.CanAddr() && decoded.CanAddr() && original.Kind() != reflect.Pointer {
		if isEqual, isKnown = askEqual(original.Addr(), decoded.Addr()); isKnown {
			return isEqual, true
		}
	}
	// The Equal of a type without an encoding of its own may compare no more than an id.
	if !hasOwnEncoding(original.Type()) {
		return false, false
	}
	for name, same := range map[string]any{"Equal": true, "Cmp": 0} {
		signature := reflect.FuncOf([]reflect.Type{original.Type()}, []reflect.Type{reflect.TypeOf(same)}, false)
		if method := original.MethodByName(name); method.IsValid() && method.Type() == signature {
			return method.Call([]reflect.Value{decoded})[0].Interface() == same, true
		}
	}
	return false, false
}

// The interfaces through which encoding/json lets a type encode itself.
var marshalers = []reflect.Type{
	reflect.TypeFor[jsonv2.MarshalerTo](), reflect.TypeFor[json.Marshaler](),
	reflect.TypeFor[encoding.TextAppender](), reflect.TypeFor[encoding.TextMarshaler](),
}

func hasOwnEncoding(kind reflect.Type) bool { return slices.ContainsFunc(marshalers, kind.Implements) }

func unless(isEqual bool, path, problem string) error {
	if isEqual {
		return nil
	}
	return changed(path, problem)
}

// changed leaves out the data, because the error reaches logs.
func changed(path, problem string) error { return fmt.Errorf("value%s %s", path, problem) }
