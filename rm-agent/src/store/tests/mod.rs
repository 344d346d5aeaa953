//! Tests shared by all databases: each guarantee is one test, which runs on every database that
//! provides it.
//!
//! Tests are grouped by database name: `cargo test -p accede-rm-agent postgres::` runs those for
//! PostgreSQL. Features of a single database are tested next to its dialect.

pub(super) mod agent;
mod altered;
mod batched_undo;
pub(super) mod blocked;
mod branch;
pub(super) mod cancelled;
pub(super) mod cascades;
pub(super) mod concurrent;
mod connection_cache;
mod constraints;
mod crashes;
mod dependent_rows;
mod escrow;
mod failover;
mod fixture;
mod global_lock;
pub(super) mod large;
mod leases;
mod messages;
mod narrow;
mod outbox_rows;
mod pairs;
pub(super) mod proof;
pub(super) mod proxy;
pub(super) mod random;
mod receiving;
pub(crate) mod registrar;
mod relay;
mod resumed;
mod rollback;
mod saga;
mod savepoints;
mod small_pools;
pub(super) mod tcc;
mod three_phase;
pub(super) mod xa;

pub(super) use fixture::*;

/// What most promises are tried on.
const STOCK: &str = "
CREATE TABLE stock (product INTEGER PRIMARY KEY, count INTEGER NOT NULL, code VARCHAR(20) UNIQUE);
INSERT INTO stock VALUES (1, 10, 'a'), (2, 20, 'b'), (3, 30, NULL);";

use xa::{beside_at, interrupted, open, prepared};

/// Makes tests of promises, for one database.
macro_rules! promises {
    ($database:ident: $($file:ident { $($(#[$note:meta])* $promise:ident),* $(,)? })*) => {$($(
        #[tokio::test]
        $(#[$note])*
        async fn $promise() {
            super::$file::$promise::<sqlx::$database>().await;
        }
    )*)*};
}

/// What every database promises.
macro_rules! everywhere {
    ($database:ident) => {
        promises! { $database:
            agent { an_agent_serves_its_database }
            branch {
                without_a_global_transaction_nothing_differs,
                a_branch_registers_writes_its_undo_record_and_is_done,
                what_changes_nothing_registers_nothing,
                the_users_returning_list_comes_first,
                a_refused_branch_is_rolled_back,
                passing_refusals_are_repeated_others_are_not,
                a_late_commit_is_refused_by_the_database,
                a_lone_statement_is_a_branch,
                row_locks_of_unique_values_meet_across_rows,
                a_local_lock_is_waited_for_within_the_patience,
            }
            cancelled {
                a_branch_dropped_anywhere_tells_the_truth,
                a_statement_dropped_half_way_leaves_only_rollback,
                a_commit_dropped_while_it_registers_is_withdrawn,
            }
            cascades {
                deletes_are_undone_through_every_kind_of_foreign_key,
                new_keys_are_undone_through_every_kind_of_foreign_key,
                rows_that_a_cascade_changed_are_locked,
                a_savepoint_takes_a_cascade_back,
                generated_cascades_are_undone,
                the_check_lists_what_each_table_takes,
            }
            global_lock {
                a_checked_write_looks_at_its_rows_and_leaves_nothing_behind,
                rows_that_may_still_be_undone_are_not_written,
                whoever_is_in_the_way_of_an_undo_lets_go_and_runs_again,
                the_scope_of_a_check_ends_where_it_should,
                a_check_waits_as_long_as_it_is_told,
                a_check_sees_all_writes_and_reads_ask_nothing,
                a_dropped_check_rolls_back,
                what_a_savepoint_took_back_is_not_checked,
            }
            leases {
                one_of_many_gets_a_lease_and_tokens_grow,
                names_of_leases_are_text_and_compared_exactly,
                a_holder_hears_that_its_lease_went_to_another,
                a_former_holder_is_fenced_even_after_an_undo,
                segments_of_a_sequence_do_not_overlap,
            }
            connection_cache {
                a_connection_goes_back_to_its_pool_when_nobody_uses_it,
                others_of_the_pool_have_their_turn,
                a_transaction_that_waits_for_a_connection_is_served,
            }
            messages {
                a_message_of_a_branch_waits_for_the_global_decision,
                a_branch_that_only_publishes_is_one,
                a_glance_misses_no_row_between_sent_ones_and_sends_no_branch,
                messages_go_with_their_local_transaction_and_savepoint,
                a_message_of_a_step_waits_for_nothing,
                a_message_of_a_try_waits_for_its_confirm,
                a_message_can_be_written_by_plain_sql,
                what_could_never_be_delivered_is_refused_at_once,
                one_at_a_time_sends,
                operators_see_and_drop_messages,
                a_message_that_was_taken_back_goes_with_its_marker,
            }
            outbox_rows {
                the_table_refuses_what_cannot_be_sent,
                an_older_table_migrates_and_its_bad_rows_stop_no_others,
            }
            receiving {
                a_position_is_stored_for_each_subscription,
                a_message_takes_effect_once,
                a_nested_transaction_of_a_handler_commits_nothing,
                a_message_comes_again_if_its_global_transaction_rolls_back,
                a_message_that_nobody_can_read_is_stuck,
                an_ignored_error_loses_no_message,
                only_what_is_old_is_forgotten,
                parked_messages_wait_for_the_first_of_their_key,
            }
            failover {
                no_statement_of_the_relay_hits_a_reused_id,
                no_statement_of_a_reader_hits_a_reused_id,
            }
            relay { an_agent_sends_what_was_written }
            resumed {
                a_savepoint_takes_back_a_write_canceled_at_any_poll,
                a_transaction_continues_after_a_read_canceled_at_any_poll,
                a_transaction_continues_after_a_prepare_canceled_at_any_poll,
                an_acquired_connection_continues_after_a_read_canceled_at_any_poll,
            }
            rollback {
                a_branch_is_undone_once,
                commits_delete_the_records,
                rows_that_others_changed_are_reported_with_their_repair,
                an_operator_may_force_or_accept,
                a_lost_or_damaged_record_is_stuck,
                an_undo_never_cascades_to_rows_of_others,
                listed_columns_keep_what_others_wrote,
                two_rollbacks_at_once_and_many_branches_do_not_deadlock,
                leftovers_are_listed_and_markers_purged,
                a_database_belongs_to_one_cluster,
                a_database_that_is_away_is_unavailable,
            }
            savepoints {
                what_came_after_a_savepoint_is_dropped_with_its_locks,
                a_failure_inside_a_savepoint_is_taken_back,
                a_statement_dropped_half_way_is_taken_back_with_its_savepoint,
            }
            altered { an_undo_does_without_columns_that_it_does_not_need }
            constraints { transactions_whose_rows_are_tied_together_wait_for_each_other }
            large { a_file_comes_gets_a_name_and_goes }
            pairs { two_transactions_end_as_in_one_database }
            saga {
                steps_take_effect_once_and_are_taken_back,
                what_a_step_writes_beside_its_transaction_is_refused,
            }
            tcc {
                effects_come_once,
                orders_without_a_try,
                failed_tries_leave_nothing,
                dropped_tries_leave_nothing,
                handlers_fail,
                arguments_have_versions,
                all_at_once,
                fences_of_ended_branches_are_purged_and_tries_stay,
            }
            three_phase {
                three_phases,
                promises_are_taken_back,
                goes_by_the_table,
                open_promises_are_found,
            }
            batched_undo {
                many_branches_are_undone_at_once,
                branches_of_all_kinds_are_undone_at_once,
                a_changed_row_keeps_only_its_own_branch_from_being_undone,
                branches_of_one_row_are_not_undone_at_once,
            }
            dependent_rows { what_was_done_step_by_step_is_taken_back }
        }
    };
}

/// What databases promise that are servers.
macro_rules! on_servers {
    ($database:ident) => {
        promises! { $database:
            blocked {
                a_statement_that_waits_for_a_lock_is_told_again_and_again,
                a_slow_statement_does_not_stand_still,
                without_an_answer_a_slow_statement_counts_as_one_that_waits,
                waiting_for_a_connection_is_standing_still,
                who_must_let_go_is_run_again_or_told_so,
            }
            branch {
                for_update_asks_for_the_locks_while_it_holds_the_rows,
            }
            cancelled {
                a_commit_whose_answer_is_lost_is_doomed,
                a_commit_whose_session_is_ended_leaves_nothing,
            }
            cascades {
                cascades_compare_values_as_the_foreign_key_does,
                a_cascade_misses_no_row_that_is_added_meanwhile,
                a_large_cascade_is_undone_and_a_larger_one_refused,
                a_cascade_into_a_table_that_cannot_be_undone_is_refused,
            }
            concurrent {
                images_hold_at_read_committed,
                images_hold_at_repeatable_read,
                images_hold_at_serializable,
            }
            crashes {
                agents_may_die_at_any_moment_at_read_committed,
                agents_may_die_at_any_moment_at_repeatable_read,
                agents_may_die_at_any_moment_at_serializable,
            }
            escrow {
                what_others_added_meanwhile_stays,
                who_adds_nothing_is_in_nobodys_way,
                a_row_in_escrow_that_is_found_is_not_missed,
                a_row_that_looks_undone_is_undone_all_the_same,
                any_other_write_takes_the_row_for_itself,
                several_additions_are_one_change,
                the_bounds_of_a_column_in_escrow_hold,
                an_addition_that_cannot_be_taken_back_is_stuck,
                a_column_that_cannot_be_in_escrow_is_refused,
            }
            global_lock {
                rows_that_may_still_be_undone_are_not_seen,
                a_checked_addition_takes_the_row_for_itself,
            }
            connection_cache {
                the_next_transaction_needs_no_trip_for_its_connection,
                settings_of_the_application_see_every_connection_come_back,
            }
            messages {
                a_prepared_message_is_not_seen,
                senders_and_writers_do_not_wait_for_each_other,
            }
            relay { a_late_commit_is_not_overtaken_on_a_later_page }
            resumed {
                a_savepoint_of_xa_takes_back_a_write_canceled_at_any_poll,
                an_unknown_savepoint_does_not_let_xa_commit_a_canceled_write,
            }
            narrow {
                what_others_wrote_beside_a_branch_stays,
                what_others_wrote_over_a_branch_is_stuck,
                whole_images_find_every_change_of_others,
                a_row_that_others_deleted_is_not_made_up,
                what_a_trigger_changed_is_recorded_too,
                a_trigger_that_meddles_with_the_undo_is_noticed,
            }
            rollback {
                a_locked_row_is_tried_again_later,
                a_pool_of_one_connection_cannot_block_a_rollback,
            }
            savepoints { several_statements_in_one_text_run_or_are_refused_together }
            small_pools {
                all_customers_of_hot_rows_are_served_by_two_connections,
                all_customers_of_hot_rows_are_served_by_one_connection,
            }
            large { documents_get_a_status_however_long_they_are }
            batched_undo { a_locked_row_is_not_waited_for }
            tcc { a_lost_session_is_not_known, a_try_costs_two_trips_and_an_end_too }
            beside_at {
                beside_at_a_prepared_branch_holds_its_rows,
                beside_at_xa_builds_on_nothing_undecided,
                beside_at_xa_can_repeat_a_passing_refusal,
                beside_at_savepoints_take_locks_back,
                beside_at_locks_last_and_reads_are_not_branches,
            }
            interrupted {
                a_late_prepare_fails,
                a_prepare_whose_connection_breaks_is_doomed_or_withdrawn,
                a_branch_of_xa_dropped_anywhere_tells_the_truth,
                a_statement_of_xa_dropped_half_way_leaves_only_rollback,
                a_statement_of_xa_dropped_half_way_leaves_a_savepoint,
                a_deadlock_and_a_lock_time_out_leave_xa_a_rollback,
            }
            open {
                the_only_branch_of_xa_commits_in_one_phase_however_often,
                one_phase_costs_as_much_as_a_local_transaction,
                another_branch_makes_an_open_one_prepare,
                a_rollback_reaches_an_open_branch,
                an_open_branch_whose_session_is_gone_is_a_no,
                an_agent_without_its_session_bars_an_open_branch,
                agents_that_end_an_open_branch_at_once_agree,
                open_neighbours_do_not_meet,
                an_open_branch_that_waits_for_too_long_is_prepared,
                whoever_needs_the_connection_of_an_open_branch_gets_it,
                a_shutdown_prepares_what_is_open,
                the_deadline_counts_for_the_vote_and_not_for_the_only_branch,
                an_answer_that_is_lost_is_found_in_the_database,
                a_foreign_fence_is_nobodys_guess,
                an_open_branch_that_dies_in_the_last_message_is_a_no,
            }
            prepared {
                a_prepared_branch_commits_however_often,
                a_prepared_branch_rolls_back_however_often,
                what_only_read_is_not_a_branch_of_xa,
                statements_run_untouched_and_control_is_refused,
                xa_costs_three_trips_and_one_in_phase_two,
                outside_of_a_global_transaction_xa_is_a_plain_one,
                xa_repeats_what_failed_for_a_passing_reason,
                xa_needs_a_cluster_and_fences,
                fences_of_ended_branches_of_xa_go,
                fences_of_neighbours_do_not_meet,
                prepared_branches_leave_connections_to_others,
                foreign_prepared_transactions_are_nobodys_business,
            }
        }
    };
}

mod mariadb;
mod postgres;
pub(super) mod sqlite;
