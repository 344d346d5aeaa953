//! Tests shared by all databases: each guarantee is one test, which runs on every database that
//! provides it.
//!
//! Tests are grouped by database name: `cargo test -p accede-rm-agent postgres::` runs those for
//! PostgreSQL. Features of a single database are tested next to its dialect.

pub(crate) mod agent;
mod altered;
mod batched_undo;
pub(crate) mod blocked;
mod branch;
pub(crate) mod cancelled;
pub(crate) mod cascades;
pub(crate) mod concurrent;
mod connection_cache;
mod constraints;
mod crashes;
mod crowd;
mod dependent_rows;
mod escrow;
mod failover;
mod fixture;
mod global_lock;
pub(crate) mod interleaved;
pub(crate) mod large;
mod leases;
mod lock_waits;
mod messages;
mod narrow;
pub(crate) mod network;
pub(crate) mod ordinary;
mod outbox_rows;
mod pairs;
pub(crate) mod proof;
pub(crate) mod random;
mod receiving;
pub(crate) mod registrar;
mod relay;
mod resumed;
mod rollback;
mod saga;
mod savepoints;
mod small_pools;
pub(crate) mod tcc;
mod three_phase;
pub(crate) mod undo_waits;
pub(crate) mod xa;

pub(crate) use fixture::*;

/// The schema that most shared tests use.
const STOCK: &str = "
CREATE TABLE stock (product INTEGER PRIMARY KEY, count INTEGER NOT NULL, code VARCHAR(20) UNIQUE);
INSERT INTO stock VALUES (1, 10, 'a'), (2, 20, 'b'), (3, 30, NULL);";

use ordinary::compared;
use xa::{beside_at, interrupted, open, prepared};

/// Instantiates generic test functions as tests for one database.
macro_rules! shared_tests {
    ($database:ident: $($file:ident { $($(#[$note:meta])* $test:ident),* $(,)? })*) => {$($(
        #[tokio::test]
        $(#[$note])*
        async fn $test() {
            super::$file::$test::<sqlx::$database>().await;
        }
    )*)*};
}

/// The tests that run on every database.
macro_rules! everywhere {
    ($database:ident) => {
        shared_tests! { $database:
            agent { agent_registers_branches_and_executes_commit_and_rollback_orders }
            branch {
                plain_transaction_registers_nothing_and_writes_no_undo_record,
                branch_commit_registers_writes_undo_record_and_reports_done,
                branch_without_changes_is_not_registered,
                user_returning_columns_precede_image_columns,
                a_refused_branch_is_rolled_back,
                only_transient_refusals_are_retried,
                a_late_commit_is_refused_by_the_database,
                write_executed_on_the_pool_is_its_own_branch,
                replaced_unique_value_stays_locked_for_other_rows,
                local_lock_wait_times_out_after_lock_wait,
            }
            cancelled {
                branch_dropped_at_any_poll_reports_its_real_outcome,
                branch_can_only_roll_back_after_a_canceled_statement,
                a_commit_dropped_while_it_registers_is_withdrawn,
            }
            cascades {
                deletes_are_undone_through_every_kind_of_foreign_key,
                key_updates_are_undone_through_every_kind_of_foreign_key,
                rows_that_a_cascade_changed_are_locked,
                rollback_to_savepoint_discards_cascaded_changes,
                generated_cascades_are_undone,
                schema_check_lists_supported_writes_per_table,
            }
            global_lock {
                checked_write_checks_row_locks_without_undo_record_or_locks,
                checked_write_is_refused_while_its_rows_can_be_undone,
                checked_write_that_blocks_an_undo_rolls_back_and_retries,
                global_lock_skips_plain_transactions_spawned_tasks_and_branches,
                lock_check_uses_the_shorter_of_scope_and_pool_timeouts,
                global_lock_checks_every_write_but_no_plain_read,
                canceled_lock_check_rolls_back_the_write,
                rows_rolled_back_to_a_savepoint_are_not_lock_checked,
            }
            ordinary {
                ordinary_write_asks_the_coordinator_only_about_undecided_rows,
                ordinary_write_waits_for_undecided_keys_and_references,
                ordinary_write_may_change_any_number_of_rows,
                ordinary_write_with_unknown_rows_waits_for_its_tables,
                commit_in_a_text_waits_for_undecided_rows,
                ordinary_transaction_survives_migrations,
                migration_waits_for_an_open_write,
                migration_waits_for_undecided_rows,
                read_on_an_acquired_connection_streams,
            }
            compared { generated_ordinary_work_gets_the_answers_of_sqlx }
            leases {
                one_contender_gets_the_lease_and_tokens_increase,
                lease_names_are_validated_and_compared_exactly,
                holder_detects_that_its_lease_was_taken_over,
                a_former_holder_is_fenced_even_after_an_undo,
                concurrent_sequence_reservations_do_not_overlap,
            }
            connection_cache {
                idle_cached_connection_returns_to_the_pool,
                busy_connection_cache_does_not_starve_the_plain_pool,
                all_transactions_waiting_for_one_connection_complete,
            }
            messages {
                a_message_of_a_branch_waits_for_the_global_decision,
                transaction_that_only_publishes_registers_as_a_branch,
                fast_read_skips_only_sent_rows_and_holds_back_branch_messages,
                messages_roll_back_with_their_transaction_or_savepoint,
                saga_step_message_is_sent_without_waiting_for_the_decision,
                a_message_of_a_try_waits_for_its_confirm,
                a_message_can_be_written_by_plain_sql,
                publish_rejects_invalid_and_oversized_messages,
                relay_lease_has_one_holder_at_a_time,
                operator_can_list_and_drop_messages,
                rolled_back_message_is_purged_with_its_marker,
            }
            outbox_rows {
                outbox_constraints_reject_unsendable_rows,
                old_outbox_migrates_and_its_invalid_rows_block_no_others,
            }
            receiving {
                a_position_is_stored_for_each_subscription,
                a_message_takes_effect_once,
                a_nested_transaction_of_a_handler_commits_nothing,
                message_is_handled_again_after_its_global_transaction_rolls_back,
                undecodable_message_is_stuck,
                handler_that_ignores_an_sql_error_loses_no_message,
                only_expired_inbox_and_unsettled_rows_are_deleted,
                unsettled_messages_return_to_the_front_of_the_outbox,
                parked_messages_wait_for_the_first_of_their_key,
            }
            failover {
                relay_ignores_outbox_rows_whose_id_was_reused,
                broker_reader_ignores_parked_rows_whose_id_was_reused,
            }
            lock_waits {
                work_does_not_use_up_the_wait_limit,
                queue_that_moves_outlasts_the_wait_limit,
            }
            relay { relay_sends_in_key_order_and_handles_refusals }
            resumed {
                savepoint_rolls_back_a_write_canceled_at_any_poll,
                a_transaction_continues_after_a_read_canceled_at_any_poll,
                a_transaction_continues_after_a_prepare_canceled_at_any_poll,
                an_acquired_connection_continues_after_a_read_canceled_at_any_poll,
            }
            rollback {
                repeated_rollback_undoes_a_branch_only_once,
                commit_deletes_undo_records,
                dirty_write_is_reported_with_difference_and_repair_statement,
                repair_statement_does_not_overwrite_a_later_change,
                repair_can_keep_the_other_writers_changes,
                operator_can_force_an_undo_or_accept_a_dirty_write,
                rollback_is_stuck_if_the_undo_record_is_missing_or_corrupt,
                undo_never_cascades_to_rows_of_other_writers,
                undo_keeps_other_writers_values_in_merge_columns,
                concurrent_duplicate_rollbacks_do_not_deadlock,
                leftovers_are_listed_and_markers_purged,
                a_database_belongs_to_one_cluster,
                unreachable_database_is_reported_as_unavailable,
            }
            savepoints {
                savepoint_rollback_discards_later_changes_and_their_locks,
                savepoint_rollback_recovers_from_a_failed_statement,
                savepoint_rollback_recovers_from_a_canceled_statement,
            }
            altered { undo_tolerates_altered_columns_unless_it_needs_them }
            constraints { transactions_wait_only_if_constraints_link_their_rows }
            interleaved { random_writes_beside_a_second_session_match_a_direct_connection }
            large { insert_update_and_delete_of_a_large_row_are_undone }
            pairs { random_transaction_pairs_match_serial_execution }
            saga {
                saga_steps_take_effect_once_and_are_compensated,
                saga_step_write_outside_its_own_transaction_is_refused,
            }
            tcc {
                tcc_confirm_and_cancel_take_effect_once,
                tcc_without_a_try_cancel_bars_it_and_confirm_is_stuck,
                failed_tcc_try_leaves_no_changes,
                dropped_tcc_try_rolls_back_and_withdraws_its_branch,
                tcc_handler_failures_are_classified_and_rolled_back,
                tcc_upgrades_old_arguments_and_rejects_newer_or_malformed_ones,
                concurrent_tcc_calls_take_effect_once_without_deadlock,
                fences_of_ended_branches_are_purged_and_tries_stay,
            }
            three_phase {
                three_phase_commit_tolerates_repeated_and_reordered_orders,
                three_phase_abort_undoes_a_promise_and_bars_a_late_one,
                three_phase_participant_without_orders_follows_the_decision_table,
                only_unfinished_three_phase_promises_are_listed,
            }
            batched_undo {
                many_branches_are_undone_in_one_batch,
                batched_undo_handles_mixed_inserts_updates_and_deletes,
                dirty_write_makes_only_its_own_branch_of_a_batch_stuck,
                branches_that_share_a_row_are_not_undone_in_one_batch,
            }
            dependent_rows { changes_to_interdependent_rows_are_undone }
        }
    };
}

/// The tests that run only on database servers.
macro_rules! on_servers {
    ($database:ident) => {
        shared_tests! { $database:
            blocked {
                statement_waiting_for_a_lock_is_reported_as_blocked_repeatedly,
                slow_statement_is_not_reported_as_blocked,
                slow_statement_counts_as_blocked_if_the_lock_query_times_out,
                branch_waiting_for_a_connection_is_reported_as_blocked,
                every_call_that_waits_for_a_connection_is_reported_as_blocked,
                holder_blocked_refusal_is_retried_or_returned_as_retryable,
            }
            branch {
                select_for_update_checks_global_row_locks,
            }
            ordinary {
                ordinary_locking_read_returns_only_decided_rows,
                ordinary_write_of_an_undone_value_is_refused,
            }
            cancelled {
                branch_is_doomed_if_its_commit_response_is_lost,
                session_terminated_during_commit_leaves_no_changes,
            }
            cascades {
                cascades_compare_values_as_the_foreign_key_does,
                cascade_records_a_concurrently_inserted_child_row,
                cascade_is_undone_at_the_row_limit_and_refused_above_it,
                a_cascade_into_a_table_that_cannot_be_undone_is_refused,
            }
            concurrent {
                concurrent_row_images_are_consistent_at_read_committed,
                concurrent_row_images_are_consistent_at_repeatable_read,
                concurrent_row_images_are_consistent_at_serializable,
            }
            crashes {
                balances_survive_agent_crashes_at_read_committed,
                balances_survive_agent_crashes_at_repeatable_read,
                balances_survive_agent_crashes_at_serializable,
            }
            escrow {
                escrow_undo_keeps_additions_of_other_transactions,
                zero_escrow_delta_does_not_conflict,
                escrow_row_that_was_found_is_not_checked_as_missing,
                escrow_delta_is_undone_even_if_the_row_matches_its_before_image,
                non_additive_write_locks_an_escrow_row_exclusively,
                escrow_additions_in_one_branch_merge_into_one_delta,
                escrow_bounds_are_enforced,
                escrow_undo_is_stuck_if_the_row_is_gone_or_would_overflow,
                a_column_that_cannot_be_in_escrow_is_refused,
            }
            global_lock {
                checked_locking_read_is_refused_while_its_rows_can_be_undone,
                checked_escrow_addition_checks_the_exclusive_row_lock,
            }
            connection_cache {
                reusing_a_cached_connection_costs_no_round_trip,
                application_release_hook_runs_after_every_transaction,
            }
            messages {
                xa_message_is_invisible_until_the_branch_commits,
                early_message_comes_after_those_that_commit_before_it,
                relay_and_publishers_do_not_block_each_other,
            }
            lock_waits {
                undo_holds_no_row_while_it_waits_for_another,
                undo_locks_only_its_own_rows_and_none_of_their_unchanged_keys,
                xa_queue_that_moves_outlasts_the_wait_limit,
            }
            relay { relay_keeps_key_order_when_a_message_commits_late }
            resumed {
                xa_savepoint_rolls_back_a_write_canceled_at_any_poll,
                an_unknown_savepoint_does_not_let_xa_commit_a_canceled_write,
            }
            narrow {
                undo_keeps_other_writers_changes_to_unrecorded_columns,
                undo_is_stuck_after_a_dirty_write_to_a_recorded_column,
                full_images_detect_a_dirty_write_to_any_column,
                deleted_row_is_not_recreated_from_a_partial_image,
                columns_changed_by_a_trigger_are_recorded_and_undone,
                undo_is_stuck_if_a_trigger_changes_the_restored_row,
            }
            rollback {
                any_refused_connection_is_an_outage,
                undo_of_a_locked_row_fails_and_succeeds_on_retry,
                exhausted_application_pool_does_not_block_a_rollback,
            }
            savepoints { several_statements_in_one_text_run_or_are_refused_together }
            small_pools {
                contended_transactions_all_complete_with_two_connections,
                contended_transactions_all_complete_with_one_connection,
            }
            large {
                small_update_of_large_rows_fits_in_the_undo_record,
                values_that_an_update_leaves_unread_are_restored,
                cascading_update_of_a_row_with_a_large_value_is_undone,
            values_that_a_foreign_key_leaves_alone_count_toward_no_limit,
            upsert_leaves_large_values_unread_but_records_a_new_row_whole,
                insert_of_the_most_rows_may_have_sixty_columns,
                many_rows_are_restored_whatever_their_order,
            }
            crowd {
                ordinary_write_in_a_crowd_asks_the_coordinator_but_does_not_need_it,
                reads_of_ended_transactions_are_forgotten,
            }
            batched_undo { batched_undo_skips_a_branch_whose_row_is_locked }
            tcc {
                tcc_try_with_a_lost_session_has_an_unknown_outcome,
                each_tcc_phase_adds_two_round_trips,
            }
            beside_at {
                xa_beside_at_takes_row_locks_without_an_undo_record,
                xa_beside_at_is_refused_rows_of_an_undecided_at_branch,
                xa_beside_at_can_retry_after_a_transient_refusal,
                xa_beside_at_savepoint_rollback_discards_row_locks,
                xa_beside_at_prepares_locking_reads_but_not_plain_reads,
            }
            interrupted {
                xa_prepare_fails_after_rollback_deadline_or_refusal,
                a_prepare_whose_connection_breaks_is_doomed_or_withdrawn,
                xa_branch_dropped_at_any_poll_reports_its_real_outcome,
                xa_branch_can_only_roll_back_after_a_canceled_statement,
                xa_savepoint_rollback_recovers_from_a_canceled_statement,
                xa_branch_can_only_roll_back_after_a_deadlock_or_lock_timeout,
            }
            open {
                xa_one_phase_commit_is_idempotent,
                xa_one_phase_commit_needs_no_extra_round_trips,
                prepare_order_prepares_an_open_xa_branch_idempotently,
                rollback_order_rolls_back_an_open_xa_branch,
                open_xa_branch_with_a_lost_session_votes_no,
                agent_that_does_not_hold_an_open_xa_branch_bars_it,
                agents_racing_to_commit_an_open_xa_branch_agree,
                open_xa_branches_commit_while_adjacent_branches_are_barred,
                open_xa_branch_is_prepared_if_no_order_arrives_in_time,
                open_xa_branch_yields_its_connection_to_a_waiting_task,
                shutdown_prepares_open_xa_branches,
                xa_deadline_applies_to_prepare_but_not_to_one_phase_commit,
                xa_outcome_is_read_from_the_database_after_a_lost_response,
                xa_order_is_stuck_on_an_unknown_fence_status,
                open_xa_branch_terminated_while_ending_votes_no,
            }
            prepared {
                commit_of_a_prepared_xa_branch_is_idempotent,
                rollback_of_a_prepared_xa_branch_is_idempotent,
                xa_transaction_without_writes_or_locks_is_not_a_branch,
                xa_runs_statements_unchanged_but_refuses_transaction_control,
                xa_takes_three_round_trips_in_phase_one_and_one_in_phase_two,
                xa_transaction_outside_a_global_transaction_is_plain,
                xa_run_retries_after_a_transient_refusal,
                xa_requires_a_bound_cluster_and_the_fence_table,
                fences_of_ended_xa_branches_are_purged,
                xa_fences_with_adjacent_keys_do_not_block_each_other,
                prepared_xa_branches_do_not_exhaust_the_pool,
                foreign_prepared_transactions_are_ignored,
            }
        }
    };
}

mod mariadb;
mod postgres;
pub(crate) mod sqlite;
