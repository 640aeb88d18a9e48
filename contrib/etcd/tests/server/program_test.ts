import { testProgram } from "../../../../tests/cli/program_cases.ts";
import { PROGRAM } from "../../server/program.ts";

testProgram(PROGRAM, "contrib/etcd");
