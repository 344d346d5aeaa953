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

// scanningRows lets the driver scan into a destination itself, as pgx does for a slice. It is a type of its own,
// because database/sql never calls Next on rows that have these methods.
type scanningRows struct {
	*rows
	scanner driver.RowsColumnScanner
}

func wrapRows(inner driver.Rows, statement *session.Statement) driver.Rows {
	wrapped := &rows{Rows: inner, statement: statement}
	if scanner, ok := inner.(driver.RowsColumnScanner); ok {
		return scanningRows{wrapped, scanner}
	}
	return wrapped
}

func (r scanningRows) NextRow() error { return r.noteNext(r.scanner.NextRow()) }

func (r scanningRows) ScanColumn(scan driver.ScanContext, index int, into any) error {
	return r.scanner.ScanColumn(scan, index, into)
}

func (r *rows) Next(values []driver.Value) error { return r.noteNext(r.Rows.Next(values)) }

// noteNext takes the result of moving to the next row.
func (r *rows) noteNext(err error) error {
	// A write without RETURNING has no columns, and does not say how many rows it has changed.
	if err == io.EOF && !r.isRead && len(r.Columns()) > 0 {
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
