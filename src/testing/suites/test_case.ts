/**
 * A test case that works with any test runner.
 *
 * @module
 */

/** A test of one rule of a contract. */
export interface TestCase {
  /** States the rule, for use as the test's title. */
  readonly name: string;
  /**
   * Resolves if the implementation follows the rule. Otherwise rejects with an
   * explanation.
   */
  run(): Promise<void>;
}
