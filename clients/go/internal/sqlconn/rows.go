package sqlconn

import (
	"cmp"
	"database/sql/driver"
	"io"
	"reflect"

	"accede/internal/session"
)

// rows ends its statement when it is closed. Where the driver lacks an optional method, it answers
// as database/sql would.
type rows struct {
	driver.Rows
	statement *session.Statement
	failure   error
	isRead    bool
}

func (r *rows) Next(values []driver.Value) error {
	err := r.Rows.Next(values)
	// A write without RETURNING has no columns, and does not say how many rows it has changed.
	if err == io.EOF && !r.isRead && len(values) > 0 {
		r.statement.HasNoRows()
	}
	r.isRead = true
	return r.note(err)
}

func (r *rows) note(err error) error {
	if err != nil && err != io.EOF {
		err = r.statement.Explain(err)
		r.failure = err
	}
	return err
}

func (r *rows) Close() error {
	err := r.Rows.Close()
	if result := r.statement.End(cmp.Or(r.failure, err)); r.failure == nil {
		return result
	}
	return err
}

func (r *rows) HasNextResultSet() bool {
	inner, ok := r.Rows.(driver.RowsNextResultSet)
	return ok && inner.HasNextResultSet()
}

func (r *rows) NextResultSet() error {
	if inner, ok := r.Rows.(driver.RowsNextResultSet); ok {
		return r.note(inner.NextResultSet())
	}
	return io.EOF
}

func (r *rows) ColumnTypeScanType(index int) reflect.Type {
	if inner, ok := r.Rows.(driver.RowsColumnTypeScanType); ok {
		return inner.ColumnTypeScanType(index)
	}
	return reflect.TypeFor[any]()
}

func (r *rows) ColumnTypeDatabaseTypeName(index int) string {
	if inner, ok := r.Rows.(driver.RowsColumnTypeDatabaseTypeName); ok {
		return inner.ColumnTypeDatabaseTypeName(index)
	}
	return ""
}

func (r *rows) ColumnTypeLength(index int) (int64, bool) {
	if inner, ok := r.Rows.(driver.RowsColumnTypeLength); ok {
		return inner.ColumnTypeLength(index)
	}
	return 0, false
}

func (r *rows) ColumnTypeNullable(index int) (nullable, known bool) {
	if inner, ok := r.Rows.(driver.RowsColumnTypeNullable); ok {
		return inner.ColumnTypeNullable(index)
	}
	return false, false
}

func (r *rows) ColumnTypePrecisionScale(index int) (precision, scale int64, known bool) {
	if inner, ok := r.Rows.(driver.RowsColumnTypePrecisionScale); ok {
		return inner.ColumnTypePrecisionScale(index)
	}
	return 0, 0, false
}
