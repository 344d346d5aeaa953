package main

import (
	"context"
	"errors"
	"fmt"

	"accede"

	"gorm.io/gorm"
)

var errNotEnoughMoney = errors.New("not enough money")

type payment struct {
	User int64 `json:"user"`
	Paid int64 `json:"paid"`
}

type account struct {
	UserID  int64 `gorm:"primaryKey"`
	Balance int64
}

type welcomeOffer struct {
	UserID int64 `gorm:"primaryKey"`
}

// Returns the new balance. A cascade deletes the offer's coupons, and on PostgreSQL a trigger adds
// the payment to the ledger. A global rollback undoes both.
func debit(ctx context.Context, db *gorm.DB, p payment) (int64, error) {
	var debited account
	err := inTransaction(ctx, db, func(tx *gorm.DB) error {
		update := tx.Model(&account{}).
			Where("user_id = ? AND balance >= ?", p.User, p.Paid).
			Update("balance", gorm.Expr("balance - ?", p.Paid))
		if update.Error != nil {
			return update.Error
		}
		if update.RowsAffected == 0 {
			return fmt.Errorf("%w in the account of user %d", errNotEnoughMoney, p.User)
		}
		if err := tx.Delete(&welcomeOffer{}, p.User).Error; err != nil {
			return err
		}
		return tx.Take(&debited, p.User).Error
	})
	return debited.Balance, err
}

// Runs a local transaction, and repeats it after SQLSTATE 40001. The proxy returns that when the
// transaction has written a row that another global transaction must restore.
func inTransaction(ctx context.Context, db *gorm.DB, work func(*gorm.DB) error) error {
	return accede.Retry(ctx, func(ctx context.Context) error {
		return db.WithContext(ctx).Transaction(work)
	})
}
