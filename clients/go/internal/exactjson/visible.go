package exactjson

import (
	"reflect"
	"unicode/utf8"
)

// MarshalVisible is for a value that this process never decodes, and whose type may therefore hide some
// fields on purpose. It refuses only what nobody can intend: text that is not UTF-8, and a struct whose
// data is all unexported, such as most errors.
func MarshalVisible(value any) ([]byte, error) {
	encoded, err := Marshal(value)
	if err != nil {
		return nil, err
	}
	return encoded, checkVisible(reflect.ValueOf(value), "", 0)
}

func checkVisible(value reflect.Value, path string, depth int) (err error) {
	// The limit ends a cycle through fields that encoding/json skips.
	if !value.IsValid() || value.IsZero() || encodesItself(value) || depth > maxDepth {
		return nil
	}
	switch value.Kind() {
	case reflect.String:
		return unless(utf8.ValidString(value.String()), path, "is not UTF-8")
	case reflect.Pointer, reflect.Interface:
		return checkVisible(value.Elem(), path, depth+1)
	case reflect.Slice, reflect.Array:
		for i := 0; err == nil && i < value.Len(); i++ {
			err = checkVisible(value.Index(i), path+"[]", depth+1)
		}
	case reflect.Map:
		for entry := value.MapRange(); err == nil && entry.Next(); {
			if key := entry.Key(); key.Kind() == reflect.String && !utf8.ValidString(key.String()) {
				return changed(path, "has a key that is not UTF-8")
			}
			err = checkVisible(entry.Value(), path+"[]", depth+1)
		}
	case reflect.Struct:
		return checkVisibleFields(value, path, depth)
	}
	return err
}

func checkVisibleFields(value reflect.Value, path string, depth int) error {
	hasExported := false
	for _, field := range reflect.VisibleFields(value.Type()) {
		hasExported = hasExported || field.IsExported()
		// The fields of an embedded struct follow it. They cannot be reached if it is a nil pointer.
		inner, unreachable := value.FieldByIndexErr(field.Index)
		if !field.IsExported() || field.Anonymous || field.Tag.Get("json") == "-" || unreachable != nil {
			continue
		}
		if err := checkVisible(inner, path+"."+field.Name, depth+1); err != nil {
			return err
		}
	}
	return unless(hasExported, path, "has no exported field, so it would be sent as {}")
}

func encodesItself(value reflect.Value) bool {
	kind := value.Type()
	if value.CanAddr() && kind.Kind() != reflect.Pointer {
		kind = reflect.PointerTo(kind)
	}
	return hasOwnEncoding(kind)
}
